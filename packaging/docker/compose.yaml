# Three nodes on one machine. docs/operate/containers.md says how to build the image and the secrets.
x-node: &node
  image: raftkv:0.12.0
  command:
    - --id=ordinal
    - --cluster=1=raftkv-0:7000,2=raftkv-1:7000,3=raftkv-2:7000
    - --cluster-secret-file=/run/secrets/cluster-secret
    - --admin-password-file=/run/secrets/admin-password
    # For scheduled backups, in the volume "backups":
    # - --backup-dir=/var/backups/raftkv
  secrets: [cluster-secret, admin-password]
  mem_limit: 1g
  read_only: true
  # For kvcli backup and export.
  tmpfs: [/tmp]
  restart: unless-stopped
  healthcheck:
    test: [CMD, curl, --fail, --silent, "http://127.0.0.1:7000/readyz"]
    interval: 5s
    start_period: 1m

services:
  raftkv-0:
    <<: *node
    hostname: raftkv-0
    ports: ["127.0.0.1:7001:7000"]
    volumes: ["data-0:/var/lib/raftkv", "backups:/var/backups/raftkv"]
  raftkv-1:
    <<: *node
    hostname: raftkv-1
    ports: ["127.0.0.1:7002:7000"]
    volumes: ["data-1:/var/lib/raftkv", "backups:/var/backups/raftkv"]
  raftkv-2:
    <<: *node
    hostname: raftkv-2
    ports: ["127.0.0.1:7003:7000"]
    volumes: ["data-2:/var/lib/raftkv", "backups:/var/backups/raftkv"]

volumes:
  data-0:
  data-1:
  data-2:
  backups:

secrets:
  cluster-secret:
    file: secrets/cluster-secret
  admin-password:
    file: secrets/admin-password
