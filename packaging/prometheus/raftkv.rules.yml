# Alerts for raftkv. Use one Prometheus job per cluster, with a name that starts with raftkv:
#
#   scrape_configs:
#     - job_name: raftkv
#       static_configs:
#         - targets: [10.0.0.1:7000, 10.0.0.2:7000, 10.0.0.3:7000]
#       basic_auth: {username: prometheus, password_file: FILE} # if the cluster has users
#
# raftkv.rules.test.yml tests each alert. docs/reference/metrics.md explains the
# metrics, docs/operate/monitoring.md the setup.
groups:
  - name: raftkv
    rules:
      # The value is a node's id.
      - alert: RaftkvMajorityLost
        expr: max by (job, copy) (raftkv_recover_from_node) > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "A majority of {{ $labels.job }} has lost its data: node {{ $value | printf \"%.0f\" }} holds the {{ $labels.copy }} copy"
          action: "Keep the data directory of node {{ $value | printf \"%.0f\" }}. Unless the lost directories can be put back, stop that node and run `kvnode recover` on it. `kvcli doctor` lists the steps."

      # The cluster is unavailable.
      - alert: RaftkvNoLeader
        expr: |
          (sum by (job) (raftkv_is_leader) or 0 * sum by (job) (up{job=~"raftkv.*"})) == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader: reads and writes fail"
          action: "Run `kvcli doctor`: it names the cause and the remedy. Delete no data directory."

      # The next failure stops the cluster.
      - alert: RaftkvNoNodeToSpare
        expr: |
          max by (job) (raftkv_active_voters > 0)
            <= on (job) floor(max by (job) (raftkv_members{role="voter"}) / 2) + 1
          and on (job) max by (job) (raftkv_members{role="voter"}) > 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "If one more node of {{ $labels.job }} fails, quorum is lost"
          action: "`kvcli member list` shows the unreachable node and the next step."

      # A node that cannot be scraped. The others keep serving.
      - alert: RaftkvNodeDown
        expr: up{job=~"raftkv.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          action: "Start it. If it runs, or its machine is lost, `kvcli doctor` shows what to do."

      # Each leader change briefly stalls requests.
      - alert: RaftkvLeaderChanges
        expr: max by (job) (increase(raftkv_leader_changes_total[15m])) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value | humanize }} times in 15 minutes"
          action: "Look at the disks (RaftkvSlowDisk) and the network. The log of each node says why it changed."

      # A reachable follower lags, so commits would stall if another one failed.
      - alert: RaftkvFollowerBehind
        expr: raftkv_follower_lag_entries > 10000 and raftkv_follower_silent_seconds < 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.follower }} is {{ $value | humanize }} entries behind {{ $labels.instance }}"
          action: "Its disk or network cannot keep up with writes. `kvcli status -v` shows its stage latencies."

      # Every write waits for the disks of a majority.
      - alert: RaftkvSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(raftkv_stage_duration_seconds_bucket{stage="sync"}[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The p99 disk sync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          action: "Check for competing I/O, or move the data directory to a faster disk."

      # On a stalled disk, a leader transfers leadership and a follower acknowledges nothing.
      - alert: RaftkvDiskHangs
        expr: raftkv_write_pending_seconds > 5 and raftkv_disk_full == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has been stalled for {{ $value | humanizeDuration }}"
          action: "Check the kernel log. Stop the node if the disk does not recover."

      # The node rejects writes until space is available.
      - alert: RaftkvDiskFull
        expr: raftkv_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} cannot grow: its disk is full"
          action: "Free disk space. The node resumes automatically."

      # Deletes and backups still work.
      - alert: RaftkvDiskLow
        expr: raftkv_disk_low == 1
        labels:
          severity: critical
        annotations:
          summary: "Only the reserve is left on the disk of {{ $labels.instance }}"
          action: "Delete keys, or enlarge the disk. Writes that add data may be refused."

      # Deletes and backups still work.
      - alert: RaftkvMemoryLow
        expr: raftkv_memory_low == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is near its memory limit"
          action: "Delete keys, or add memory. Writes that add data may be refused."

      # Kubernetes expects five minutes. A cluster with only Redis clients needs no history.
      - alert: RaftkvHistoryShort
        expr: >-
          min by (job) (raftkv_history_age_seconds) < 300
          and sum by (job) (rate(raftkv_requests_total{protocol="etcd"}[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The watch history of {{ $labels.job }} reaches back only {{ $value | humanizeDuration }}"
          action: "Add memory, move Redis clients out of database 0, or set a size with kvcli history."

      # At the quota, writes that add data are refused, unless keys can be evicted.
      - alert: RaftkvQuotaNearlyUsed
        expr: >-
          max by (job) ((raftkv_shared_quota_used_bytes or raftkv_quota_used_bytes)
          / ((raftkv_shared_quota_bytes or raftkv_quota_bytes) > 0)) > 0.8
          unless max by (job) (raftkv_quota_evictable_percent) >= 20
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its memory quota"
          action: "Delete keys, or give every node more memory. See `kvcli help quota`."

      - alert: RaftkvDatabaseQuotaNearlyUsed
        expr: >-
          max by (job, db) (raftkv_database_used_bytes / raftkv_database_quota_bytes) > 0.8
          unless max by (job, db) (raftkv_database_evictable_percent) >= 20
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Database {{ $labels.db }} uses {{ $value | humanizePercentage }} of its quota"
          action: "Delete keys, or raise it with `kvcli --db {{ $labels.db }} quota SIZE`."

      # A snapshot is written beside the two existing ones, and the log grows meanwhile.
      - alert: RaftkvLittleSpace
        expr: |
          raftkv_disk_free_bytes < 2 * raftkv_snapshot_bytes + raftkv_log_bytes + 134217728
          or raftkv_disk_free_bytes < 1.5 * raftkv_disk_reserve_bytes
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk left"
          action: "Free disk space, or enlarge the disk."

      # The node repairs corrupt files from memory, but the disk may keep failing.
      - alert: RaftkvDiskDamaged
        expr: raftkv_disk_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has corrupt files that are not repaired yet"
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

      # Only nodes with --backup-dir have these metrics. The age is +Inf until the first backup.
      - alert: RaftkvBackupOverdue
        expr: raftkv_backup_age_seconds > raftkv_backup_interval_seconds
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The scheduled backup of {{ $labels.instance }} is overdue"
          action: "The node's log says why. Check its backup directory for space and permissions, and that it has a quorum."

      - alert: RaftkvArchiveBehind
        expr: raftkv_archive_lag_seconds > 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The log archive of {{ $labels.instance }} is behind"
          action: "The node's log says why. Check its backup directory for space and permissions."

      - alert: RaftkvArchiveUnusable
        expr: raftkv_archive_window_seconds == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The log archive of {{ $labels.instance }} cannot be restored"
          action: "A backup or a part of the log is missing. Check the backup directory for space and permissions."

      - alert: RaftkvNoRecentBackup
        expr: min by (job) (raftkv_backup_age_seconds / raftkv_backup_interval_seconds) > 2
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} has a backup from the last two intervals"
          action: "Run `kvcli backup` now. The nodes' logs say why the scheduled backups fail."

      # Requests are rejected, or their outcome is unknown.
      - alert: RaftkvRequestsFail
        expr: |
          sum by (job, outcome) (
            rate(raftkv_requests_total{outcome=~"busy|no_space|unknown"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} requests per second fail as {{ $labels.outcome }} in {{ $labels.job }}"
          action: "busy: the load exceeds disk throughput. unknown: no quorum responds in time."

      # The waits of a user whose share is limited count too.
      - alert: RaftkvSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, kind, le) (
            rate(raftkv_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 {{ $labels.kind }} latency of {{ $labels.job }} is {{ $value | humanizeDuration }}"
          action: "`kvcli doctor` names a user who delays the others, or a slow disk. See also `kvcli top`."

      # New clients are refused at the limit on clients, and when file descriptors run out.
      - alert: RaftkvFewFilesLeft
        expr: |
          raftkv_clients / raftkv_max_clients > 0.8
          or process_open_fds{job=~"raftkv.*"} / process_max_fds > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its connections or file descriptors in use"
          action: "`kvcli top` shows which user holds the connections. Limit that user, or spread the clients over the nodes."

      # Absolute times of Redis commands follow the clocks of a majority.
      - alert: RaftkvClockSkew
        expr: max by (job) (raftkv_clock_skew_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.job }} differ by {{ $value | humanizeDuration }}"
          action: "`kvcli doctor` names the node. Synchronize all clocks with NTP."

      # Peers and clients reject an expired certificate.
      - alert: RaftkvCertificateEnds
        expr: raftkv_certificate_left_seconds < 14 * 86400
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "Renew those of all nodes and clients (`kvcli tls renew`), and copy them."

      - alert: RaftkvInsecure
        expr: raftkv_insecure == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} gives anonymous clients full access"
          action: "Give the nodes certificates and the cluster an administrator."
