# Generated from packaging/helm/raftkv by scripts/checks/check_helm.sh --write.
# docs/operate/containers.md says how to build the image and create the Secret.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}
---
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
spec:
  selector: {app.kubernetes.io/name: raftkv}
  ports:
    - {name: raftkv, port: 7000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
spec:
  serviceName: raftkv-peers
  # Must match --cluster.
  replicas: 3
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
    spec:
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
      containers:
        - name: kvnode
          image: raftkv:0.12.0
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: PEERS
              value: raftkv-peers.$(NAMESPACE).svc:7000
          args:
            - --id=ordinal
            - --cluster=1=raftkv-0.$(PEERS),2=raftkv-1.$(PEERS),3=raftkv-2.$(PEERS)
            - --http-host=raftkv,raftkv.$(NAMESPACE),raftkv.$(NAMESPACE).svc
            - --http-host=raftkv.$(NAMESPACE).svc.cluster.local
            - --cluster-secret-file=/run/secrets/raftkv/cluster-secret
            - --admin-password-file=/run/secrets/raftkv/admin-password
          ports:
            - {name: raftkv, containerPort: 7000}
          # The memory quota follows from the limit.
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          # A node loads its data before it answers.
          startupProbe:
            httpGet: {path: /livez, port: raftkv}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: raftkv}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: raftkv}
            periodSeconds: 2
            timeoutSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: secrets, mountPath: /run/secrets/raftkv, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # For kvcli backup and export.
        - {name: tmp, emptyDir: {}}
        - name: secrets
          secret: {secretName: "raftkv", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
