# Generated from packaging/helm/raftkv by scripts/checks/check_helm.sh --write.
# docs/operate/containers.md says how to build the image and create the Secret.
# The volume for the scheduled backups of all pods.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftkv-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  # Set storageClassName if the default class cannot be mounted on several machines.
  accessModes: [ReadWriteMany]
  resources:
    # Each pod keeps its own backups and its own log archive here.
    requests: {storage: 60Gi}
