# Alerts for clusters of raftkv. One job of Prometheus is one cluster; its name begins with raftkv:
#
#   scrape_configs:
#     - job_name: raftkv
#       static_configs:
#         - targets: [10.0.0.1:7000, 10.0.0.2:7000, 10.0.0.3:7000]
#       basic_auth: {username: prometheus, password_file: FILE} # if the cluster has users
#
# raftkv.rules.test.yml has the situation that each alert is for. docs/metrics.md explains the
# metrics, docs/operations.md what to do.
groups:
  - name: raftkv
    rules:
      # Nobody is served.
      - alert: RaftkvNoLeader
        expr: |
          (sum by (job) (raftkv_is_leader) or 0 * sum by (job) (up{job=~"raftkv.*"})) == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader: nothing is read or written"
          action: "Start the nodes that are down. `kvcli status` shows who answers and how many a quorum needs."

      # The next failure stops the cluster.
      - alert: RaftkvNoNodeToSpare
        expr: |
          count by (job) (raftkv_has_leader == 1)
            <= on (job) floor(max by (job) (raftkv_members{role="voter"}) / 2) + 1
          and on (job) max by (job) (raftkv_members{role="voter"}) > 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "If one more node of {{ $labels.job }} fails, nothing is read or written"
          action: "`kvcli member list` names the node that is silent, and says what to do."

      # A node that cannot be scraped. The others go on.
      - alert: RaftkvNodeDown
        expr: up{job=~"raftkv.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Start it. If its machine or its folder is lost: `kvcli member replace`."

      # Leaders come and go: each change stops the work for a moment.
      - alert: RaftkvLeaderChanges
        expr: max by (job) (increase(raftkv_leader_changes_total[15m])) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value | humanize }} times in 15 minutes"
          action: "Look at the disks (RaftkvSlowDisk) and the network. The log of each node says why it changed."

      # A follower that answers and does not keep up. It helps nobody if another one fails.
      - alert: RaftkvFollowerBehind
        expr: raftkv_follower_lag_entries > 10000 and raftkv_follower_silent_seconds < 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.follower }} is {{ $value | humanize }} entries behind {{ $labels.instance }}"
          action: "Its disk or its network is slower than what is written. `kvcli status -v` shows how long its stages take."

      # Every write waits for the disks of a majority.
      - alert: RaftkvSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(raftkv_stage_duration_seconds_bucket{stage="sync"}[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One sync of {{ $labels.instance }} in a hundred takes {{ $value | humanizeDuration }} or more"
          action: "Find out who else uses the disk, or move the data folder to a faster one."

      # A disk that does not return at all. A leader hands over; a follower is no help.
      - alert: RaftkvDiskHangs
        expr: raftkv_write_pending_seconds > 5 and raftkv_disk_full == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has not returned for {{ $value | humanizeDuration }}"
          action: "Look at the kernel's log. Stop the node if the disk does not come back."

      # The node takes no more commands, and goes on by itself when there is space.
      - alert: RaftkvDiskFull
        expr: raftkv_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} cannot grow: its disk is full"
          action: "Make space. Nothing else has to be done."

      # A snapshot is written beside the two that are there, and the log grows meanwhile.
      - alert: RaftkvLittleSpace
        expr: raftkv_disk_free_bytes < 2 * raftkv_snapshot_bytes + raftkv_log_bytes + 134217728
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk left"
          action: "Make space on its disk, or give it a larger one."

      # What was written is not what is read. The node repairs it from memory; the disk goes on.
      - alert: RaftkvDiskDamaged
        expr: raftkv_disk_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found damage in its files, and not repaired it yet"
          action: "`kvcli status` names the file. Replace the disk."

      # The counter keeps the alert up for an hour after the replica was rebuilt.
      - alert: RaftkvReplicasDiffer
        expr: |
          max by (job) (
            raftkv_verify_differing_replicas > 0 or increase(raftkv_verify_mismatches_total[1h]) > 0)
        labels:
          severity: critical
        annotations:
          summary: "Replicas of {{ $labels.job }} had different data at the same revision"
          action: "Run `kvcli verify`. A replica that differs from a majority is rebuilt; check its memory and disk."

      # Clients are told to come back later, or do not know what has become of their writes.
      - alert: RaftkvRequestsFail
        expr: |
          sum by (job, outcome) (
            rate(raftkv_requests_total{outcome=~"busy|no_space|unknown"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} requests a second end as {{ $labels.outcome }} in {{ $labels.job }}"
          action: "busy: more is asked for than the disks take. unknown: no majority answers in time."

      # Further clients are refused when none are left.
      - alert: RaftkvFewFilesLeft
        expr: process_open_fds{job=~"raftkv.*"} / process_max_fds > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the files and connections open that it may have"
          action: "Raise LimitNOFILE of the service, or find out who leaves connections open."

      # After that nobody talks to the node any more.
      - alert: RaftkvCertificateEnds
        expr: raftkv_certificate_left_seconds < 14 * 86400
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          action: "Make another one (`kvcli tls init`), copy it to the node, and reload its service."

      - alert: RaftkvInsecure
        expr: raftkv_insecure == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lets whoever reaches it read and change everything"
          action: "Give the nodes certificates and the cluster an administrator."
