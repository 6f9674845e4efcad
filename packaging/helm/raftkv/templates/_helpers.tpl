{{/*
A string that reaches a container's command line unchanged. Kubernetes expands $(NAME) and $$ there,
and Helm deletes the words that it prints for a missing value, which begin with an angle bracket.
*/}}
{{- define "raftkv.literal" -}}
{{ . | replace "$" "$$" | quote | replace "<" "\\u003c" }}
{{- end }}

{{- define "raftkv.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{/* What the nodes' pods and the Job's pod share. */}}
{{- define "raftkv.pod" -}}
automountServiceAccountToken: false
# The Services' variables would begin with RAFTKV_, as the node's settings do.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "raftkv.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "raftkv.peersEnv" -}}
- name: NAMESPACE
  valueFrom:
    fieldRef: {fieldPath: metadata.namespace}
- name: PEERS
  value: raftkv-peers.$(NAMESPACE).svc:7000
{{- end }}

{{/* kvcli's settings for TLS. Where a client needs a certificate, it shows the nodes'. */}}
{{- define "raftkv.clientTlsEnv" -}}
- {name: RAFTKV_TLS_CA, value: /run/secrets/raftkv-tls/ca.crt}
{{- if .Values.tls.clientAuth }}
- {name: RAFTKV_TLS_CERT, value: /run/secrets/raftkv-tls/tls.crt}
- {name: RAFTKV_TLS_KEY, value: /run/secrets/raftkv-tls/tls.key}
{{- end }}
{{- end }}

{{/* A source of a projected volume. Takes a list: {name, key} and the file's name. */}}
{{- define "raftkv.secretFile" -}}
- secret:
    name: {{ quote (first .).name }}
    items: [{key: {{ quote (first .).key }}, path: {{ last . }}}]
{{- end }}
