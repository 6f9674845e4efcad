{{- with .Values.backups }}
{{- if and .enabled (eq .volume "shared") (not .existingClaim) -}}
# The volume for the scheduled backups of all pods.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftkv-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- with .className }}
  storageClassName: {{ quote . }}
  {{- else }}
  # Set storageClassName if the default class cannot be mounted on several machines.
  {{- end }}
  accessModes: [ReadWriteMany]
  resources:
    # Each pod keeps its own backups and its own log archive here.
    requests: {storage: {{ .size }}}
{{- end }}
{{- end }}
