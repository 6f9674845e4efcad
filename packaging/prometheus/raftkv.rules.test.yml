# Tests for each alert: promtool test rules raftkv.rules.test.yml
rule_files: [raftkv.rules.yml]
evaluation_interval: 15s
tests:
  - name: One clock is two minutes ahead.
    interval: 15s
    input_series:
      - series: 'raftkv_clock_skew_seconds{job="raftkv",instance="n1"}'
        values: "0.002x8 120x40"
      - series: 'raftkv_clock_skew_seconds{job="raftkv",instance="n2"}'
        values: "0x48"
    alert_rule_test:
      - alertname: RaftkvClockSkew
        eval_time: 6m
      - alertname: RaftkvClockSkew
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftkv}
            exp_annotations:
              summary: "The clocks of raftkv differ by 2m 0s"
              action: "`kvcli doctor` names the node. Synchronize all clocks with NTP."

  - name: The log archive of one node stops.
    interval: 1m
    input_series:
      - series: 'raftkv_archive_lag_seconds{job="raftkv",instance="n1"}'
        values: "1+60x20"
      - series: 'raftkv_archive_lag_seconds{job="raftkv",instance="n2"}'
        values: "1x20"
    alert_rule_test:
      - alertname: RaftkvArchiveBehind
        eval_time: 9m
      - alertname: RaftkvArchiveBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftkv, instance: n1}
            exp_annotations:
              summary: "The log archive of n1 is behind"
              action: "The node's log says why. Check its backup directory for space and permissions."

  - name: Two nodes lose their backups, and one writes a new one.
    interval: 5m
    input_series:
      - series: 'raftkv_archive_window_seconds{job="raftkv",instance="n1"}'
        values: "900 0x10"
      - series: 'raftkv_archive_window_seconds{job="raftkv",instance="n2"}'
        values: "900 0+300x10"
    alert_rule_test:
      - alertname: RaftkvArchiveUnusable
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftkv, instance: n1}
            exp_annotations:
              summary: "The log archive of n1 cannot be restored"
              action: "A backup or a part of the log is missing. Check the backup directory for space and permissions."

  - name: One node has never written a backup, and the other stops after a while.
    interval: 5m
    input_series:
      - series: 'raftkv_backup_interval_seconds{job="raftkv",instance="n1"}'
        values: "600x20"
      - series: 'raftkv_backup_interval_seconds{job="raftkv",instance="n2"}'
        values: "600x20"
      - series: 'raftkv_backup_age_seconds{job="raftkv",instance="n1"}'
        values: "Inf+0x20"
      - series: 'raftkv_backup_age_seconds{job="raftkv",instance="n2"}'
        values: "0 300 610 290 590 0+300x15"
    alert_rule_test:
      - alertname: RaftkvBackupOverdue
        eval_time: 25m
      - alertname: RaftkvBackupOverdue
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftkv, instance: n1}
            exp_annotations:
              summary: "The scheduled backup of n1 is overdue"
              action: "The node's log says why. Check its backup directory for space and permissions, and that it has a quorum."
      - alertname: RaftkvNoRecentBackup
        eval_time: 75m
      - alertname: RaftkvNoRecentBackup
        eval_time: 85m
        exp_alerts:
          - exp_labels: {severity: critical, job: raftkv}
            exp_annotations:
              summary: "No node of raftkv has a backup from the last two intervals"
              action: "Run `kvcli backup` now. The nodes' logs say why the scheduled backups fail."

  - name: Two nodes of three are down, and the third one knows no leader.
    interval: 15s
    input_series:
      - series: 'raftkv_is_leader{job="raftkv",instance="n1"}'
        values: "0x20"
      - series: 'up{job="raftkv",instance="n1"}'
        values: "1x20"
      - series: 'up{job="raftkv",instance="n2"}'
        values: "0x20"
      - series: 'up{job="raftkv",instance="n3"}'
        values: "0x20"
    alert_rule_test:
      - alertname: RaftkvNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "critical"
            exp_annotations:
              summary: "raftkv has no leader: reads and writes fail"
              action: "Run `kvcli doctor`: it names the cause and the remedy. Delete no data directory."
  - name: Two nodes of three come back empty, and refuse the scraper's login.
    interval: 15s
    input_series:
      - series: 'raftkv_recover_from_node{job="raftkv",instance="n3",copy="only"}'
        values: "0x4 3x16"
      - series: 'raftkv_recover_from_node{job="raftkv",instance="n3",copy="newest"}'
        values: "0x20"
    alert_rule_test:
      - alertname: RaftkvMajorityLost
        eval_time: 1m
      - alertname: RaftkvMajorityLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: raftkv, copy: only}
            exp_annotations:
              summary: "A majority of raftkv has lost its data: node 3 holds the only copy"
              action: "Keep the data directory of node 3. Unless the lost directories can be put back, stop that node and run `kvnode recover` on it. `kvcli doctor` lists the steps."
  - name: All nodes are down.
    interval: 15s
    input_series:
      - series: 'raftkv_is_leader{job="raftkv",instance="n1"}'
        values: "1 stale"
      - series: 'up{job="raftkv",instance="n1"}'
        values: "1 0x20"
      - series: 'up{job="raftkv",instance="n2"}'
        values: "1 0x20"
    alert_rule_test:
      - alertname: RaftkvNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "critical"
            exp_annotations:
              summary: "raftkv has no leader: reads and writes fail"
              action: "Run `kvcli doctor`: it names the cause and the remedy. Delete no data directory."
  - name: A certificate expires in ten days, and a node lets in everybody.
    interval: 1m
    input_series:
      - series: 'raftkv_certificate_left_seconds{job="raftkv",instance="n1"}'
        values: "864000x130"
      - series: 'raftkv_certificate_left_seconds{job="raftkv",instance="n2"}'
        values: "63072000x130"
      - series: 'raftkv_insecure{job="raftkv",instance="n1"}'
        values: "0x130"
      - series: 'raftkv_insecure{job="raftkv",instance="n2"}'
        values: "1x130"
    alert_rule_test:
      - alertname: RaftkvCertificateEnds
        eval_time: 2h
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "The certificate of n1 expires in 10d 0h 0m 0s"
              action: "Renew those of all nodes and clients (`kvcli tls renew`), and copy them."
      - alertname: RaftkvInsecure
        eval_time: 2h
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n2"
              severity: "warning"
            exp_annotations:
              summary: "n2 gives anonymous clients full access"
              action: "Give the nodes certificates and the cluster an administrator."
  - name: One voter of three is down, and a learner is up.
    interval: 15s
    input_series:
      - series: 'raftkv_active_voters{job="raftkv",instance="n1"}'
        values: "2x20"
      - series: 'raftkv_active_voters{job="raftkv",instance="n2"}'
        values: "0x20"
      - series: 'raftkv_has_leader{job="raftkv",instance="learner"}'
        values: "1x20"
      - series: 'raftkv_has_leader{job="raftkv",instance="n1"}'
        values: "1x20"
      - series: 'raftkv_has_leader{job="raftkv",instance="n2"}'
        values: "1x20"
      - series: 'raftkv_members{role="voter",job="raftkv",instance="n1"}'
        values: "3x20"
      - series: 'raftkv_members{role="voter",job="raftkv",instance="n2"}'
        values: "3x20"
    alert_rule_test:
      - alertname: RaftkvNoNodeToSpare
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "critical"
            exp_annotations:
              summary: "If one more node of raftkv fails, quorum is lost"
              action: "`kvcli member list` shows the unreachable node and the next step."
  - name: One node does not answer.
    interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="n1"}'
        values: "1x20"
      - series: 'up{job="raftkv",instance="n2"}'
        values: "0x20"
    alert_rule_test:
      - alertname: RaftkvNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n2"
              severity: "warning"
            exp_annotations:
              summary: "n2 is unreachable"
              action: "Start it. If it runs, or its machine is lost, `kvcli doctor` shows what to do."
  - name: Leadership changes four times a minute.
    interval: 15s
    input_series:
      - series: 'raftkv_leader_changes_total{job="raftkv",instance="n1"}'
        values: "0+1x80"
    alert_rule_test:
      - alertname: RaftkvLeaderChanges
        eval_time: 15m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "warning"
            exp_annotations:
              summary: "raftkv has changed its leader 60 times in 15 minutes"
              action: "Look at the disks (RaftkvSlowDisk) and the network. The log of each node says why it changed."
  - name: A follower answers and falls further and further behind.
    interval: 15s
    input_series:
      - series: 'raftkv_follower_lag_entries{follower="2",job="raftkv",instance="n1"}'
        values: "20000x40"
      - series: 'raftkv_follower_silent_seconds{follower="2",job="raftkv",instance="n1"}'
        values: "0x40"
    alert_rule_test:
      - alertname: RaftkvFollowerBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              follower: "2"
              severity: "warning"
            exp_annotations:
              summary: "Node 2 is 20k entries behind n1"
              action: "Its disk or network cannot keep up with writes. `kvcli status -v` shows its stage latencies."
  - name: Each sync takes between 0.1 and 0.2 seconds.
    interval: 15s
    input_series:
      - series: 'raftkv_stage_duration_seconds_bucket{stage="sync",le="0.1",job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'raftkv_stage_duration_seconds_bucket{stage="sync",le="0.2",job="raftkv",instance="n1"}'
        values: "0+5x80"
      - series: 'raftkv_stage_duration_seconds_bucket{stage="sync",le="+Inf",job="raftkv",instance="n1"}'
        values: "0+5x80"
    alert_rule_test:
      - alertname: RaftkvSlowDisk
        eval_time: 12m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "warning"
            exp_annotations:
              summary: "The p99 disk sync latency of n1 is 199ms"
              action: "Check for competing I/O, or move the data directory to a faster disk."
  - name: The watch history is short, with etcd clients and without.
    interval: 1m
    input_series:
      - series: 'raftkv_history_age_seconds{job="raftkv",instance="n1"}'
        values: "20x30"
      - series: 'raftkv_requests_total{job="raftkv",instance="n1",protocol="etcd"}'
        values: "0+100x30"
      - series: 'raftkv_history_age_seconds{job="cache",instance="n1"}'
        values: "20x30"
      - series: 'raftkv_requests_total{job="cache",instance="n1",protocol="redis"}'
        values: "0+100x30"
    alert_rule_test:
      - alertname: RaftkvHistoryShort
        eval_time: 20m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "warning"
            exp_annotations:
              summary: "The watch history of raftkv reaches back only 20s"
              action: "Add memory, move Redis clients out of database 0, or set a size with kvcli history."
  - name: A write of the log does not return.
    interval: 15s
    input_series:
      - series: 'raftkv_write_pending_seconds{job="raftkv",instance="n1"}'
        values: "0 0 15+15x20"
      - series: 'raftkv_disk_full{job="raftkv",instance="n1"}'
        values: "0x40"
    alert_rule_test:
      - alertname: RaftkvDiskHangs
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "The disk of n1 has been stalled for 45s"
              action: "Check the kernel log. Stop the node if the disk does not recover."
  - name: The disk of a node is full.
    interval: 15s
    input_series:
      - series: 'raftkv_disk_full{job="raftkv",instance="n1"}'
        values: "0x3 1x20"
    alert_rule_test:
      - alertname: RaftkvDiskFull
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "The log of n1 cannot grow: its disk is full"
              action: "Free disk space. The node resumes automatically."
  - name: A store nears its quota, and leaves only the reserve on a disk.
    interval: 15s
    input_series:
      - series: 'raftkv_disk_low{job="raftkv",instance="n1"}'
        values: "1x20"
      - series: 'raftkv_memory_low{job="raftkv",instance="n1"}'
        values: "1x20"
      - series: 'raftkv_quota_used_bytes{job="raftkv",instance="n1"}'
        values: "900x20"
      - series: 'raftkv_quota_bytes{job="raftkv",instance="n1"}'
        values: "1000x20"
      - series: 'raftkv_quota_used_bytes{job="cache",instance="n1"}'
        values: "900x20"
      - series: 'raftkv_quota_bytes{job="cache",instance="n1"}'
        values: "1000x20"
      - series: 'raftkv_quota_evictable_percent{job="cache",instance="n1"}'
        values: "95x20"
      - series: 'raftkv_quota_used_bytes{job="unlimited",instance="n1"}'
        values: "900x20"
      - series: 'raftkv_quota_bytes{job="unlimited",instance="n1"}'
        values: "0x20"
    alert_rule_test:
      - alertname: RaftkvDiskLow
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "Only the reserve is left on the disk of n1"
              action: "Delete keys, or enlarge the disk. Writes that add data may be refused."
      - alertname: RaftkvMemoryLow
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "n1 is near its memory limit"
              action: "Delete keys, or add memory. Writes that add data may be refused."
      - alertname: RaftkvQuotaNearlyUsed
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "warning"
            exp_annotations:
              summary: "raftkv uses 90% of its memory quota"
              action: "Delete keys, or give every node more memory. See `kvcli help quota`."
  - name: One database is nearly full, and another is a full cache.
    interval: 15s
    input_series:
      - series: 'raftkv_quota_used_bytes{job="raftkv",instance="n1"}'
        values: "1910x20"
      - series: 'raftkv_quota_bytes{job="raftkv",instance="n1"}'
        values: "2100x20"
      - series: 'raftkv_shared_quota_used_bytes{job="raftkv",instance="n1"}'
        values: "10x20"
      - series: 'raftkv_shared_quota_bytes{job="raftkv",instance="n1"}'
        values: "100x20"
      - series: 'raftkv_database_used_bytes{job="raftkv",instance="n1",db="1"}'
        values: "900x20"
      - series: 'raftkv_database_quota_bytes{job="raftkv",instance="n1",db="1"}'
        values: "1000x20"
      - series: 'raftkv_database_evictable_percent{job="raftkv",instance="n1",db="1"}'
        values: "0x20"
      - series: 'raftkv_database_used_bytes{job="raftkv",instance="n1",db="2"}'
        values: "1000x20"
      - series: 'raftkv_database_quota_bytes{job="raftkv",instance="n1",db="2"}'
        values: "1000x20"
      - series: 'raftkv_database_evictable_percent{job="raftkv",instance="n1",db="2"}'
        values: "100x20"
    alert_rule_test:
      - alertname: RaftkvQuotaNearlyUsed
        eval_time: 2m
        exp_alerts: []
      - alertname: RaftkvDatabaseQuotaNearlyUsed
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              db: "1"
              severity: "warning"
            exp_annotations:
              summary: "Database 1 uses 90% of its quota"
              action: "Delete keys, or raise it with `kvcli --db 1 quota SIZE`."
  - name: The next snapshot of a node may find no room.
    interval: 15s
    input_series:
      - series: 'raftkv_disk_free_bytes{job="raftkv",instance="n1"}'
        values: "268435456x40"
      - series: 'raftkv_snapshot_bytes{job="raftkv",instance="n1"}'
        values: "67108864x40"
      - series: 'raftkv_log_bytes{job="raftkv",instance="n1"}'
        values: "67108864x40"
    alert_rule_test:
      - alertname: RaftkvLittleSpace
        eval_time: 8m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "warning"
            exp_annotations:
              summary: "n1 has only 256MiB of disk left"
              action: "Free disk space, or enlarge the disk."
  - name: Damage was found, and is not repaired.
    interval: 15s
    input_series:
      - series: 'raftkv_disk_damaged{job="raftkv",instance="n1"}'
        values: "1x40"
    alert_rule_test:
      - alertname: RaftkvDiskDamaged
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "critical"
            exp_annotations:
              summary: "n1 has corrupt files that are not repaired yet"
              action: "`kvcli status` names the file. Replace the disk."
  - name: A replica differed, and was rebuilt between two scrapes.
    interval: 15s
    input_series:
      - series: 'raftkv_verify_differing_replicas{job="raftkv",instance="n1"}'
        values: "0x40"
      - series: 'raftkv_verify_mismatches_total{job="raftkv",instance="n1"}'
        values: "0x10 1x30"
    alert_rule_test:
      - alertname: RaftkvReplicasDiffer
        eval_time: 2m
      - alertname: RaftkvReplicasDiffer
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              severity: "critical"
            exp_annotations:
              summary: "Replicas of raftkv had different data at the same revision"
              action: "Run `kvcli verify`. A replica that differs from a majority is rebuilt; check its memory and disk."
  - name: Ten writes a second are refused because too many requests are in flight.
    interval: 15s
    input_series:
      - series: 'raftkv_requests_total{kind="write",outcome="busy",job="raftkv",instance="n1"}'
        values: "0+150x80"
      - series: 'raftkv_requests_total{kind="write",outcome="ok",job="raftkv",instance="n1"}'
        values: "0+150x80"
    alert_rule_test:
      - alertname: RaftkvRequestsFail
        eval_time: 12m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              outcome: "busy"
              severity: "warning"
            exp_annotations:
              summary: "10 requests per second fail as busy in raftkv"
              action: "busy: the load exceeds disk throughput. unknown: no quorum responds in time."
  - name: One node has 900 of 1,000 files open, and another has as many clients as it takes.
    interval: 15s
    input_series:
      - series: 'raftkv_clients{job="raftkv",instance="n2"}'
        values: "4096x40"
      - series: 'raftkv_max_clients{job="raftkv",instance="n2"}'
        values: "4096x40"
      - series: 'process_open_fds{job="raftkv",instance="n1"}'
        values: "900x40"
      - series: 'process_max_fds{job="raftkv",instance="n1"}'
        values: "1000x40"
    alert_rule_test:
      - alertname: RaftkvFewFilesLeft
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              job: "raftkv"
              instance: "n1"
              severity: "warning"
            exp_annotations:
              summary: "n1 has 90% of its connections or file descriptors in use"
              action: "`kvcli top` shows which user holds the connections. Limit that user, or spread the clients over the nodes."
          - exp_labels:
              job: "raftkv"
              instance: "n2"
              severity: "warning"
            exp_annotations:
              summary: "n2 has 100% of its connections or file descriptors in use"
              action: "`kvcli top` shows which user holds the connections. Limit that user, or spread the clients over the nodes."
  - name: A cluster that works raises no alert.
    interval: 15s
    input_series:
      - series: 'up{job="raftkv",instance="n1"}'
        values: "1x80"
      - series: 'up{job="raftkv",instance="n2"}'
        values: "1x80"
      - series: 'up{job="raftkv",instance="n3"}'
        values: "1x80"
      - series: 'raftkv_is_leader{job="raftkv",instance="n1"}'
        values: "1x80"
      - series: 'raftkv_is_leader{job="raftkv",instance="n2"}'
        values: "0x80"
      - series: 'raftkv_is_leader{job="raftkv",instance="n3"}'
        values: "0x80"
      - series: 'raftkv_has_leader{job="raftkv",instance="n1"}'
        values: "1x80"
      - series: 'raftkv_active_voters{job="raftkv",instance="n1"}'
        values: "3x80"
      - series: 'raftkv_members{role="voter",job="raftkv",instance="n1"}'
        values: "3x80"
      - series: 'raftkv_leader_changes_total{job="raftkv",instance="n1"}'
        values: "1x80"
      - series: 'raftkv_disk_full{job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'raftkv_disk_damaged{job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'raftkv_write_pending_seconds{job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'process_open_fds{job="raftkv",instance="n1"}'
        values: "90x80"
      - series: 'process_max_fds{job="raftkv",instance="n1"}'
        values: "1024x80"
      - series: 'raftkv_has_leader{job="raftkv",instance="n2"}'
        values: "1x80"
      - series: 'raftkv_members{role="voter",job="raftkv",instance="n2"}'
        values: "3x80"
      - series: 'raftkv_leader_changes_total{job="raftkv",instance="n2"}'
        values: "1x80"
      - series: 'raftkv_disk_full{job="raftkv",instance="n2"}'
        values: "0x80"
      - series: 'raftkv_disk_damaged{job="raftkv",instance="n2"}'
        values: "0x80"
      - series: 'raftkv_write_pending_seconds{job="raftkv",instance="n2"}'
        values: "0x80"
      - series: 'process_open_fds{job="raftkv",instance="n2"}'
        values: "90x80"
      - series: 'process_max_fds{job="raftkv",instance="n2"}'
        values: "1024x80"
      - series: 'raftkv_has_leader{job="raftkv",instance="n3"}'
        values: "1x80"
      - series: 'raftkv_members{role="voter",job="raftkv",instance="n3"}'
        values: "3x80"
      - series: 'raftkv_leader_changes_total{job="raftkv",instance="n3"}'
        values: "1x80"
      - series: 'raftkv_disk_full{job="raftkv",instance="n3"}'
        values: "0x80"
      - series: 'raftkv_disk_damaged{job="raftkv",instance="n3"}'
        values: "0x80"
      - series: 'raftkv_write_pending_seconds{job="raftkv",instance="n3"}'
        values: "0x80"
      - series: 'process_open_fds{job="raftkv",instance="n3"}'
        values: "90x80"
      - series: 'process_max_fds{job="raftkv",instance="n3"}'
        values: "1024x80"
      - series: 'raftkv_follower_lag_entries{follower="2",job="raftkv",instance="n1"}'
        values: "12x80"
      - series: 'raftkv_follower_silent_seconds{follower="2",job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'raftkv_follower_lag_entries{follower="3",job="raftkv",instance="n1"}'
        values: "12x80"
      - series: 'raftkv_follower_silent_seconds{follower="3",job="raftkv",instance="n1"}'
        values: "0x80"
      - series: 'raftkv_stage_duration_seconds_bucket{stage="sync",le="0.0016",job="raftkv",instance="n1"}'
        values: "0+50x80"
      - series: 'raftkv_stage_duration_seconds_bucket{stage="sync",le="+Inf",job="raftkv",instance="n1"}'
        values: "0+50x80"
      - series: 'raftkv_requests_total{kind="write",outcome="ok",job="raftkv",instance="n1"}'
        values: "0+15000x80"
      - series: 'raftkv_requests_total{kind="write",outcome="not_leader",job="raftkv",instance="n2"}'
        values: "0+100x80"
    alert_rule_test:
      - alertname: RaftkvNoLeader
        eval_time: 18m
      - alertname: RaftkvNoNodeToSpare
        eval_time: 18m
      - alertname: RaftkvNodeDown
        eval_time: 18m
      - alertname: RaftkvLeaderChanges
        eval_time: 18m
      - alertname: RaftkvFollowerBehind
        eval_time: 18m
      - alertname: RaftkvSlowDisk
        eval_time: 18m
      - alertname: RaftkvDiskHangs
        eval_time: 18m
      - alertname: RaftkvDiskFull
        eval_time: 18m
      - alertname: RaftkvDiskLow
        eval_time: 18m
      - alertname: RaftkvMemoryLow
        eval_time: 18m
      - alertname: RaftkvHistoryShort
        eval_time: 18m
      - alertname: RaftkvQuotaNearlyUsed
        eval_time: 18m
      - alertname: RaftkvLittleSpace
        eval_time: 18m
      - alertname: RaftkvDiskDamaged
        eval_time: 18m
      - alertname: RaftkvRequestsFail
        eval_time: 18m
      - alertname: RaftkvFewFilesLeft
        eval_time: 18m
      - alertname: RaftkvCertificateEnds
        eval_time: 18m
      - alertname: RaftkvInsecure
        eval_time: 18m

  - name: Two in 100 writes are slow, and one in 200 reads.
    interval: 1m
    input_series:
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="write",le="0.4"}'
        values: "0+980x20"
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="write",le="0.8"}'
        values: "0+1000x20"
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="write",le="+Inf"}'
        values: "0+1000x20"
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="read",le="0.4"}'
        values: "0+995x20"
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="read",le="0.8"}'
        values: "0+1000x20"
      - series: 'raftkv_request_duration_seconds_bucket{job="raftkv",kind="read",le="+Inf"}'
        values: "0+1000x20"
    alert_rule_test:
      - alertname: RaftkvSlowRequests
        eval_time: 9m
      - alertname: RaftkvSlowRequests
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftkv, kind: write}
            exp_annotations:
              summary: "The p99 write latency of raftkv is 600ms"
              action: "`kvcli doctor` names a user who delays the others, or a slow disk. See also `kvcli top`."
