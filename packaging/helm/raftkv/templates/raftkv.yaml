{{- $tls := .Values.tls.secretName }}
{{- $service := .Values.service | default dict }}
{{- $backups := .Values.backups }}
{{- $sharedBackups := and $backups.enabled (eq $backups.volume "shared") }}
{{- /* The kubelet has no client certificate, and Prometheus has no login. */}}
{{- $metrics := or $tls .Values.monitoring.podMonitor.enabled }}
{{- $probePort := ternary "metrics" "raftkv" (not (empty $tls)) }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $members = append $members (printf "%d=raftkv-%d.$(PEERS)" (add1 .) .) }}
{{- end }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled: false needs `condition: %s.enabled` in a parent chart" .Chart.Name) }}
{{- end }}
{{- if and .Values.tls.clientAuth (not $tls) }}
{{- fail "tls.clientAuth needs tls.secretName" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
spec:
  clusterIP: None
  # A pod is ready only with a quorum, for which the pods must find each other first.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raftkv}
  ports:
    - {name: raftkv, port: 7000}
---
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- /* Naming the default would undo a type that was set with kubectl. */}}
  {{- if ne ($service.type | default "ClusterIP") "ClusterIP" }}
  type: {{ $service.type }}
  {{- end }}
  selector: {app.kubernetes.io/name: raftkv}
  ports:
    - {name: raftkv, port: 7000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  {{- with .Values.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  serviceName: raftkv-peers
  # Must match --cluster.
  replicas: {{ .Values.replicas }}
  # The first start needs all pods, so none can wait for another to be ready.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update would delete a pod while another is down, and end the quorum.
  # After a change, run rollout.sh, which respects the disruption budget.
  updateStrategy:
    type: OnDelete
    # Lets kubectl apply remove the default from an existing StatefulSet.
    rollingUpdate: null
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftkv}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      # A stopping node finishes its requests for up to five seconds, and then syncs its files.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: raftkv}
      {{- if ne .Values.zones.spread "none" }}
      topologySpreadConstraints:
        - topologyKey: {{ quote .Values.zones.topologyKey }}
          maxSkew: 1
          {{- if eq .Values.zones.spread "required" }}
          # Of two zones, one would hold a majority.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {app.kubernetes.io/name: raftkv}
      {{- end }}
      containers:
        - name: kvnode
          {{- include "raftkv.image" . | nindent 10 }}
          env:
            {{- include "raftkv.peersEnv" . | nindent 12 }}
            {{- if $tls }}
            # For kvcli in this pod, which must use a name that the certificate has.
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFTKV_CLUSTER
              value: $(POD).$(PEERS)
            {{- include "raftkv.clientTlsEnv" . | nindent 12 }}
            {{- end }}
          args:
            - --id=ordinal
            - --cluster={{ join "," $members }}
            - --http-host=raftkv,raftkv.$(NAMESPACE),raftkv.$(NAMESPACE).svc
            - --http-host=raftkv.$(NAMESPACE).svc.{{ .Values.clusterDomain }}
            {{- if $tls }}
            - --tls-ca=/run/secrets/raftkv-tls/ca.crt
            - --tls-cert=/run/secrets/raftkv-tls/tls.crt
            - --tls-key=/run/secrets/raftkv-tls/tls.key
            {{- if .Values.tls.clientAuth }}
            - --tls-client-auth
            {{- end }}
            {{- else }}
            - --cluster-secret-file=/run/secrets/raftkv/cluster-secret
            {{- end }}
            - --admin-password-file=/run/secrets/raftkv/admin-password
            {{- if $metrics }}
            - --metrics-listen=[::]:7100
            {{- end }}
            {{- if $backups.enabled }}
            - --backup-dir=/var/{{ ternary "backups/raftkv" "lib/raftkv/backups" $sharedBackups }}
            {{- with $backups.interval }}
            - --backup-interval={{ . }}
            {{- end }}
            {{- with $backups.keep }}
            - --backup-keep={{ int . }}
            {{- end }}
            {{- if hasKey $backups "archiveSize" }}
            - --backup-archive-size={{ $backups.archiveSize }}
            {{- end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ include "raftkv.literal" . }}
            {{- end }}
          ports:
            - {name: raftkv, containerPort: 7000}
            {{- if $metrics }}
            - {name: metrics, containerPort: 7100}
            {{- end }}
          # The memory quota follows from the limit.
          resources: {{- include "raftkv.resources" . | nindent 12 }}
          # A node loads its data before it answers.
          startupProbe:
            httpGet: {path: /livez, port: {{ $probePort }}}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: {{ $probePort }}}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: {{ $probePort }}}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- include "raftkv.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: secrets, mountPath: /run/secrets/raftkv, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $tls }}
            # Without subPath, so that the node sees a renewed certificate.
            - {name: tls, mountPath: /run/secrets/raftkv-tls, readOnly: true}
            {{- end }}
            {{- if $sharedBackups }}
            - {name: backups, mountPath: /var/backups/raftkv}
            {{- end }}
      volumes:
        # For kvcli backup and export.
        - {name: tmp, emptyDir: {}}
        - name: secrets
          {{- $admin := .Values.users.admin.passwordSecret }}
          {{- $peers := .Values.clusterSecret }}
          {{- $usualKeys := and (eq $admin.key "admin-password") (eq $peers.key "cluster-secret") }}
          {{- if and $usualKeys (eq $admin.name $peers.name) }}
          secret: {secretName: {{ quote $admin.name }}, defaultMode: 0440}
          {{- else }}
          projected:
            defaultMode: 0440
            sources:
              {{- include "raftkv.secretFile" (list $admin "admin-password") | nindent 14 }}
              {{- if not $tls }}
              {{- include "raftkv.secretFile" (list $peers "cluster-secret") | nindent 14 }}
              {{- end }}
          {{- end }}
        {{- if $tls }}
        - name: tls
          secret: {secretName: {{ quote $tls }}, defaultMode: 0440}
        {{- end }}
        {{- if $sharedBackups }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ $backups.existingClaim | default "raftkv-backups" | quote }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
