{{- with .Values.monitoring.podMonitor }}
{{- if .enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: raftkv
  {{- with .labels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: {{ .interval }}
      relabelings:
        # The alerts need one job per cluster, with a name that starts with raftkv.
        - {action: replace, targetLabel: job, replacement: raftkv-{{ $.Release.Namespace }}}
        # A pod keeps its name when its address changes.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
