{{- with .Values.monitoring.prometheusRule }}
{{- if .enabled }}
{{- /* The file is a symbolic link into packaging/prometheus. helm package copies its content. */}}
{{- $rules := $.Files.Get "files/raftkv.rules.yml" | fromYaml }}
{{- if not $rules.groups }}
{{- fail "files/raftkv.rules.yml has no rules: check the repository out with symbolic links" }}
{{- end -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: raftkv
  {{- with .labels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
