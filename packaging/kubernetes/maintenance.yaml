# A pod with one node's volume and no running node, for kvnode inspect, backup, recover and restore.
# Use the nodes' image and user id. docs/operate/containers.md has the procedures.
apiVersion: v1
kind: Pod
metadata:
  name: raftkv-maintenance
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: shell
      image: raftkv:0.12.0
      command: [sleep, infinity]
      # As much as a node has: recover and backup load the whole state.
      resources:
        limits: {memory: 2Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/raftkv}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {name: tmp, emptyDir: {}}
    - name: data
      persistentVolumeClaim: {claimName: data-raftkv-0}
