{{- $users := .Values.users.applications | default dict }}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace "raftkv-users" }}
{{- $earlier := dig "data" "names" "[]" $record | fromJsonArray }}
{{- $names := concat $earlier (keys $users) | uniq | sortAlpha }}
{{- if $names }}
{{- $tls := .Values.tls.secretName }}
{{- $addresses := list }}
{{- range until (int .Values.replicas) }}
{{- $addresses = append $addresses (printf "raftkv-%d.$(PEERS)" .) }}
{{- end -}}
# Every user that the Job has been given, so that it also runs after the last one is deleted. As a
# hook, this outlasts a rollback and an uninstall, as the users do.
apiVersion: v1
kind: ConfigMap
metadata:
  name: raftkv-users
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  names: {{ toJson $names | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: raftkv-users
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # A Job that has failed stays, with its log, until the next upgrade.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 900
  template:
    metadata:
      # With the nodes' label, the Services and the disruption budget would count this pod.
      labels: {app.kubernetes.io/name: raftkv-users}
      {{- with .Values.users.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "raftkv.pod" . | nindent 6 }}
      containers:
        - name: kvcli
          {{- include "raftkv.image" . | nindent 10 }}
          env:
            {{- include "raftkv.peersEnv" . | nindent 12 }}
            - name: RAFTKV_CLUSTER
              value: {{ join "," $addresses }}
            - {name: RAFTKV_USER, value: admin}
            - {name: RAFTKV_PASSWORD_FILE, value: /run/secrets/raftkv/admin-password}
            {{- if $tls }}
            {{- include "raftkv.clientTlsEnv" . | nindent 12 }}
            {{- end }}
          # The script is constant. Values reach it only as arguments.
          command:
            - bash
            - -c
            - | {{- .Files.Get "files/users.sh" | replace "$" "$$" | trim | nindent 14 }}
            - users.sh
          args:
            {{- range $name, $user := $users }}
            {{- if and $user.certificate (not $tls) }}
            {{- fail (printf "users.applications.%s.certificate needs tls.secretName" $name) }}
            {{- end }}
            {{- if gt (len $name) 256 }}
            {{- fail (printf "users.applications.%s: a name has at most 256 bytes" $name) }}
            {{- end }}
            {{- $file := include "raftkv.passwordFile" $name }}
            - user
            - {{ include "raftkv.literal" $name }}
            - {{ if $user.certificate }}""{{ else }}/run/secrets/raftkv/{{ $file }}{{ end }}
            - {{ $user.share | default "none" | quote }}
            - "{{ with $user.connections }}{{ int64 . }}{{ else }}none{{ end }}"
            {{- range $user.grants }}
            - grant
            - {{ .right }}
            - "{{ if hasKey . "db" }}{{ .db }}{{ end }}"
            - {{ include "raftkv.literal" (.prefix | default "") }}
            {{- end }}
            {{- end }}
            {{- range $names }}
            {{- if not (hasKey $users .) }}
            - deleted
            - {{ include "raftkv.literal" . }}
            {{- end }}
            {{- end }}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 256Mi}
          {{- include "raftkv.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets/raftkv, readOnly: true}
            {{- if $tls }}
            - {name: tls, mountPath: /run/secrets/raftkv-tls, readOnly: true}
            {{- end }}
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              {{- $admin := .Values.users.admin.passwordSecret }}
              {{- include "raftkv.secretFile" (list $admin "admin-password") | nindent 14 }}
              {{- range $name, $user := $users }}
              {{- with $user.passwordSecret }}
              {{- $file := include "raftkv.passwordFile" $name }}
              {{- include "raftkv.secretFile" (list . $file) | nindent 14 }}
              {{- end }}
              {{- end }}
        {{- if $tls }}
        - name: tls
          secret:
            secretName: {{ quote $tls }}
            defaultMode: 0440
            {{- if not .Values.tls.clientAuth }}
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
        {{- end }}
{{- end }}
