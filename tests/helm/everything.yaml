# Values that turn on every part of the chart.
image:
  repository: registry.example.org:5000/shop/raftkv
  tag: "1.0"
  pullPolicy: Always
  pullSecrets: [registry]
replicas: 5
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {cpu: "2", memory: 4Gi}
storage: {size: 50Gi, className: fast}
tls: {secretName: certificates, clientAuth: true}
users:
  admin:
    passwordSecret: {name: root, key: password}
  applications:
    shop:
      passwordSecret: {name: shop, key: password}
      grants:
        - {right: read, prefix: config/}
        - {right: write, prefix: "", db: 0}
        # No shell, YAML parser, template or option parser may interpret these.
        - {right: read, prefix: "$(NAMESPACE) $$ $HOME `echo a` * ; \\x41 'b' \"c\""}
        - {right: read, prefix: "a: #b\n---\n{{ .Values }} <no value> é"}
        - {right: write, prefix: --help, db: 15}
        - {right: write, prefix: user}
    -o@example.org:
      passwordSecret: {name: "123", key: "true"}
      grants: [{right: admin}]
    system:master:
      passwordSecret: {name: "123", key: "true"}
      grants: [{right: read, prefix: /registry/}]
      share: 20%
      connections: 2000000
    "../Billing, \"é\" & {a}: \\ $(PEERS) *":
      passwordSecret: {name: "123", key: "true"}
      grants: []
      share: 0%
    nightly:
      certificate: true
      grants: [{right: backup}]
backups: {enabled: true, size: 100Gi, className: nfs, interval: 1h30m, keep: 3, archiveSize: 0}
monitoring:
  podMonitor: {enabled: true, labels: {release: prometheus}}
  prometheusRule: {enabled: true, labels: {release: prometheus}}
zones: {spread: required}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: storage, operator: Exists, effect: NoSchedule}]
service: {type: LoadBalancer, annotations: {example.org/internal: "true"}}
annotations: {example.org/owner: shop}
podAnnotations: {prometheus.io/port: "7100"}
priorityClassName: system-cluster-critical
userId: 1000680000
clusterDomain: example.org
extraArgs: [--log-format=json]
