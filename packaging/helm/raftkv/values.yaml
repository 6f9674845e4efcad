# docs/operate/containers.md has the procedures. The objects have fixed names, as in
# packaging/kubernetes, so a namespace holds one cluster.

# For a parent chart, whose dependency names it: `condition: raftkv.enabled`.
enabled: true

image:
  repository: raftkv
  # Empty: the chart's appVersion.
  tag: ""
  # Empty: Kubernetes' default.
  pullPolicy: ""
  # Names of Secrets.
  pullSecrets: []

# 1, 3, 5 or 7. A later change also needs kvcli member add or remove.
replicas: 3

# The memory quota follows from the memory limit. A request above its limit is lowered to it.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Each pod's volume. Kubernetes refuses to change these in an existing StatefulSet.
storage:
  size: 10Gi
  # Empty: the default class.
  className: ""

# The clients' Service. Set tls.secretName before you expose it outside the cluster.
service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  annotations: {}

# Protects the traffic between nodes, unless tls.secretName is set.
clusterSecret: {name: raftkv, key: cluster-secret}

tls:
  # An existing Secret with ca.crt, tls.crt and tls.key. The certificate must allow server and
  # client authentication, and name *.raftkv-peers.NAMESPACE.svc and the Service as clients call it.
  secretName: ""
  # Require a certificate from every client.
  clientAuth: false

users:
  admin:
    # The first start creates admin with this password. To change it, run kvcli user passwd, and
    # then update the Secret.
    passwordSecret: {name: raftkv, key: admin-password}
  # After each install and upgrade, a Job adds these users and grants, and sets the passwords.
  # It removes nothing, and fails if one of these users has more access than is listed here,
  # or if a user that you have deleted here still exists. It lists their names in the grants of the
  # user helm:record-1. It also sets share and connections, as kvcli user limit does, and lifts
  # any limit of these users that is not listed here.
  #
  #   shop:
  #     passwordSecret: {name: shop, key: password}
  #     grants:
  #       - {right: read, prefix: config/}
  #       - {right: write, prefix: "", db: 1}
  #     share: 20%          # of the cluster's time for writes; 0% suspends the user
  #     connections: 500    # at each node
  #   nightly:
  #     certificate: true   # instead of a password; needs tls.secretName
  #     grants: [{right: backup}]
  applications: {}
  # Annotations of the Job's pod.
  podAnnotations: {}

backups:
  enabled: false
  # shared: one ReadWriteMany volume for all pods, which helm uninstall keeps.
  # data: each pod's own volume, so its backups are lost with it.
  volume: shared
  # The shared volume: an existing claim, or else a new one with this size and class. It
  # holds the backups and the log archive of every node.
  existingClaim: ""
  size: 60Gi
  className: ""
  # These apply to each node. Without them, kvnode's defaults hold.
  #   interval: 1d
  #   keep: 7
  #   archiveSize: 10GiB

# Both objects need the Prometheus Operator. Give them the labels that your Prometheus selects.
monitoring:
  podMonitor:
    enabled: false
    interval: 15s
    labels: {}
  # The alerts cover all clusters that a Prometheus scrapes, so enable them in one release only.
  prometheusRule:
    enabled: false
    labels: {}

zones:
  # none, preferred or required. With required, pods stay pending unless there are three zones.
  spread: none
  topologyKey: topology.kubernetes.io/zone

nodeSelector: {}
tolerations: []
priorityClassName: ""

# Annotations of the StatefulSet, and of the nodes' pods.
annotations: {}
podAnnotations: {}

# The user and group of all containers, and the group of their volumes. Not 0.
# auto: set none, for a platform that assigns them.
# Choose it before the first start, because this user owns the files.
userId: 65532

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# More options of kvnode, such as --log-format=json.
extraArgs: []
