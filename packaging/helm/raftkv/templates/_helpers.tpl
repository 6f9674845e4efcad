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
  {{- /* helm upgrade --reuse-values omits the defaults that an older chart did not have. */}}
  {{- $id := .Values.userId | default 65532 }}
  {{- if ne (toString $id) "auto" }}
  runAsUser: {{ int $id }}
  runAsGroup: {{ int $id }}
  fsGroup: {{ int $id }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The number for a quantity that the schema allows, such as 500m or 1.5Gi. */}}
{{- define "raftkv.quantity" -}}
{{- $units := dict "" 1 "m" 0.001 "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) }}
{{- end }}

{{/* Kubernetes refuses a request above its limit, and Helm merges in the default requests. */}}
{{- define "raftkv.resources" -}}
{{- $resources := deepCopy .Values.resources }}
{{- range $name, $request := $resources.requests }}
{{- with get $resources.limits $name }}
{{- if gt (include "raftkv.quantity" $request | float64) (include "raftkv.quantity" . | float64) }}
{{- $_ := set $resources.requests $name . }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* The file with a user's password. The name itself may hold slashes, or be too long. */}}
{{- define "raftkv.passwordFile" -}}
user-{{ sha256sum . }}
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
    items: [{key: {{ quote (first .).key }}, path: {{ quote (last .) }}}]
{{- end }}
