# Run with: promtool test rules alerts.test.yml
# Samples are one minute apart. Only the instances whose names start with "bad" may raise an alert.
rule_files: [alerts.yml]

tests:
  - interval: 1m
    input_series:
      - { series: 'up{instance="bad",job="jindou"}', values: '0x5' }
      - { series: 'up{instance="ok",job="jindou"}', values: '1x5' }
      - { series: 'up{instance="restarted",job="jindou"}', values: '1 1 0 1' }
      - { series: 'up{instance="unrelated",job="nginx"}', values: '0x5' }
    alert_rule_test:
      - alertname: NodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, job: jindou, severity: critical }
            exp_annotations:
              summary: The node cannot be scraped.
              runbook_url: docs/operate/troubleshooting.md#nodedown

  - interval: 1m
    input_series:
      - { series: 'up{instance="bad",job="chat/jindou"}', values: '1x2 stale' }
      - { series: 'up{instance="ok",job="other/jindou"}', values: '1x10' }
      - { series: 'up{instance="gone",job="other/jindou"}', values: '1x2 stale' }
      - { series: 'up{instance="unrelated",job="nginx"}', values: '1x2 stale' }
    alert_rule_test:
      - alertname: NoTargets
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: chat/jindou, severity: critical }
            exp_annotations:
              summary: Prometheus has no nodes to scrape.
              runbook_url: docs/operate/troubleshooting.md#notargets

  - interval: 1m
    input_series:
      - { series: 'up{instance="unrelated",job="nginx"}', values: '1x5' }
    alert_rule_test:
      - alertname: NoTargets
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Prometheus has no nodes to scrape.
              runbook_url: docs/operate/troubleshooting.md#notargets

  - interval: 1m
    input_series:
      - { series: 'jindou_healthy{instance="bad"}', values: '0x5' }
      - { series: 'jindou_healthy{instance="ok"}', values: '1 1 0 1' }
    alert_rule_test:
      - alertname: NodeUnhealthy
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: The node is running but cannot serve.
              runbook_url: docs/operate/troubleshooting.md#nodeunhealthy

  - interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{instance="bad",job="jindou"}', values: '0 60 120 180' }
      - { series: 'process_start_time_seconds{instance="ok",job="jindou"}', values: '0 60 120 120' }
      - { series: 'process_start_time_seconds{instance="unrelated",job="nginx"}', values: '0 60 120 180' }
    alert_rule_test:
      - alertname: NodeRestarts
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: bad, job: jindou, severity: warning }
            exp_annotations:
              summary: The node restarted more than twice in an hour.
              runbook_url: docs/operate/troubleshooting.md#noderestarts

  - interval: 1m
    input_series:
      - { series: 'jindou_groups_leaderless{instance="bad"}', values: '0 2 2' }
      - { series: 'jindou_groups_leaderless{instance="ok"}', values: '0x5' }
      - { series: 'jindou_groups_leaderless{instance="election"}', values: '0 0 2 0' }
    alert_rule_test:
      - alertname: GroupsUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: Raft groups have no working leader.
              runbook_url: docs/operate/troubleshooting.md#groupsunavailable

  - interval: 1m
    input_series:
      - { series: 'jindou_peer_up{instance="bad",node="2"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="bad",node="3"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="bad_half",node="2"}', values: '1x10' }
      - { series: 'jindou_peer_up{instance="bad_half",node="3"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="bad_half",node="4"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="ok",node="2"}', values: '1x10' }
      - { series: 'jindou_peer_up{instance="ok",node="3"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="ok_pod",node="host1",exported_node="2"}', values: '1x10' }
      - { series: 'jindou_peer_up{instance="ok_pod",node="host1",exported_node="3"}', values: '0x10' }
    alert_rule_test:
      - alertname: NoMajority
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: The node cannot reach a majority of the cluster.
              runbook_url: docs/operate/troubleshooting.md#nomajority
          - exp_labels: { instance: bad_half, severity: critical }
            exp_annotations:
              summary: The node cannot reach a majority of the cluster.
              runbook_url: docs/operate/troubleshooting.md#nomajority

  - interval: 1m
    input_series:
      - { series: 'jindou_peer_up{instance="bad",node="2"}', values: '0x10' }
      - { series: 'jindou_peer_up{instance="ok",node="2"}', values: '1x3 0x3' }
    alert_rule_test:
      - alertname: NodeNotReached
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, node: "2", severity: warning }
            exp_annotations:
              summary: Peer 2 is unreachable.
              runbook_url: docs/operate/troubleshooting.md#nodenotreached

  - interval: 1m
    input_series:
      - { series: 'jindou_peer_up{instance="bad",node="host1",exported_node="2"}', values: '0x10' }
    alert_rule_test:
      - alertname: NodeNotReached
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, node: host1, exported_node: "2", severity: warning }
            exp_annotations:
              summary: Peer 2 is unreachable.
              runbook_url: docs/operate/troubleshooting.md#nodenotreached

  - interval: 1m
    input_series:
      - { series: 'jindou_nodes_differing{instance="bad"}', values: '1x35' }
      - { series: 'jindou_nodes_differing{instance="ok"}', values: '0x5 1x9' }
    alert_rule_test:
      - alertname: SettingsDiffer
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Nodes disagree on a cluster-wide setting, which jindou cluster status names.
              runbook_url: docs/operate/troubleshooting.md#settingsdiffer

  - interval: 1m
    input_series:
      - { series: 'jindou_groups_short{instance="bad"}', values: '3x15' }
      - { series: 'jindou_groups_short{instance="ok"}', values: '0x5 3x9' }
    alert_rule_test:
      - alertname: TooFewReplicas
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Raft groups are under-replicated.
              runbook_url: docs/operate/troubleshooting.md#toofewreplicas

  - interval: 1m
    input_series:
      - { series: 'jindou_tolerated_node_failures{instance="bad"}', values: '0x40' }
      - { series: 'jindou_voters_wanted{instance="bad"}', values: '3x40' }
      - { series: 'jindou_tolerated_node_failures{instance="bad_five"}', values: '1x40' }
      - { series: 'jindou_voters_wanted{instance="bad_five"}', values: '5x40' }
      - { series: 'jindou_tolerated_node_failures{instance="ok"}', values: '1x40' }
      - { series: 'jindou_voters_wanted{instance="ok"}', values: '3x40' }
      - { series: 'jindou_tolerated_node_failures{instance="two"}', values: '0x40' }
      - { series: 'jindou_voters_wanted{instance="two"}', values: '2x40' }
      - { series: 'jindou_tolerated_node_failures{instance="seven"}', values: '2x40' }
      - { series: 'jindou_voters_wanted{instance="seven"}', values: '7x40' }
    alert_rule_test:
      - alertname: FaultToleranceReduced
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: The cluster tolerates fewer node failures than its replica count allows.
              runbook_url: docs/operate/troubleshooting.md#faulttolerancereduced
          - exp_labels: { instance: bad_five, severity: warning }
            exp_annotations:
              summary: The cluster tolerates fewer node failures than its replica count allows.
              runbook_url: docs/operate/troubleshooting.md#faulttolerancereduced

  - interval: 1m
    input_series:
      - { series: 'jindou_tolerated_zone_failures{instance="bad"}', values: '0x40' }
      - { series: 'jindou_zones{instance="bad"}', values: '3x40' }
      - { series: 'jindou_voters_wanted{instance="bad"}', values: '3x40' }
      - { series: 'jindou_tolerated_zone_failures{instance="ok"}', values: '1x40' }
      - { series: 'jindou_zones{instance="ok"}', values: '3x40' }
      - { series: 'jindou_voters_wanted{instance="ok"}', values: '3x40' }
      - { series: 'jindou_tolerated_zone_failures{instance="two_zones"}', values: '0x40' }
      - { series: 'jindou_zones{instance="two_zones"}', values: '2x40' }
      - { series: 'jindou_voters_wanted{instance="two_zones"}', values: '3x40' }
    alert_rule_test:
      - alertname: ZoneFailureNotTolerated
        eval_time: 31m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: The loss of one zone would make Raft groups unavailable.
              runbook_url: docs/operate/troubleshooting.md#zonefailurenottolerated

  - interval: 1m
    input_series:
      - { series: 'jindou_nodes_dead{instance="bad"}', values: '1x40' }
      - { series: 'jindou_nodes_dead{instance="ok"}', values: '0x40' }
    alert_rule_test:
      - alertname: NodeDead
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: A node has been offline for longer than cluster.healAfter.
              runbook_url: docs/operate/troubleshooting.md#nodedead

  - interval: 1m
    input_series:
      - { series: 'jindou_healing_blocked{instance="bad",reason="disk_reserve"}', values: '1x15' }
      - { series: 'jindou_healing_blocked{instance="ok",reason="no_quorum"}', values: '1x5 0x9' }
    alert_rule_test:
      - alertname: HealingBlocked
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: bad, reason: disk_reserve, severity: critical }
            exp_annotations:
              summary: The replicas of a dead node cannot be rebuilt (disk_reserve).
              runbook_url: docs/operate/troubleshooting.md#healingblocked

  - interval: 1m
    input_series:
      - { series: 'jindou_storage_volatile{instance="bad",what="data"}', values: '1x5' }
      - { series: 'jindou_storage_volatile{instance="ok",what="data"}', values: '0x5' }
    alert_rule_test:
      - alertname: StorageVolatile
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, what: data, severity: critical }
            exp_annotations:
              summary: Storage for data does not outlive the container or a reboot.
              runbook_url: docs/operate/troubleshooting.md#storagevolatile

  - interval: 1m
    input_series:
      - { series: 'jindou_follower_lag_entries{instance="bad",node="2"}', values: '20000x15' }
      - { series: 'jindou_peer_up{instance="bad",node="2"}', values: '1x15' }
      - { series: 'jindou_follower_lag_entries{instance="ok",node="2"}', values: '500x15' }
      - { series: 'jindou_peer_up{instance="ok",node="2"}', values: '1x15' }
      - { series: 'jindou_follower_lag_entries{instance="offline",node="2"}', values: '20000x15' }
      - { series: 'jindou_peer_up{instance="offline",node="2"}', values: '0x15' }
    alert_rule_test:
      - alertname: FollowerBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: bad, node: "2", severity: warning }
            exp_annotations:
              summary: Peer 2 has high replication lag.
              runbook_url: docs/operate/troubleshooting.md#followerbehind

  - interval: 1m
    input_series:
      - { series: 'jindou_clock_skew_seconds{instance="ahead"}', values: '28800x5' }
      - { series: 'jindou_clock_skew_seconds{instance="behind"}', values: '-2x5' }
      - { series: 'jindou_clock_skew_seconds{instance="ok"}', values: '0.2x5' }
    alert_rule_test:
      - alertname: ClockSkew
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: ahead, severity: warning }
            exp_annotations:
              summary: The node's clock disagrees with the other nodes' clocks.
              runbook_url: docs/operate/troubleshooting.md#clockskew
          - exp_labels: { instance: behind, severity: warning }
            exp_annotations:
              summary: The node's clock disagrees with the other nodes' clocks.
              runbook_url: docs/operate/troubleshooting.md#clockskew

  - interval: 1m
    input_series:
      - { series: 'jindou_leader_changes_total{instance="bad"}', values: '0+1x40' }
      - { series: 'jindou_leader_changes_total{instance="ok"}', values: '0x30 20x9' }
    alert_rule_test:
      - alertname: LeadersChange
        eval_time: 35m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Leadership keeps changing.
              runbook_url: docs/operate/troubleshooting.md#leaderschange

  - interval: 1m
    input_series:
      - { series: 'jindou_send_ack_seconds_bucket{instance="bad",le="1.048576"}', values: '0+950x30' }
      - { series: 'jindou_send_ack_seconds_count{instance="bad"}', values: '0+1000x30' }
      - { series: 'jindou_send_ack_seconds_bucket{instance="ok",le="1.048576"}', values: '0+995x30' }
      - { series: 'jindou_send_ack_seconds_count{instance="ok"}', values: '0+1000x30' }
      - { series: 'jindou_send_ack_seconds_bucket{instance="idle",le="1.048576"}', values: '5x30' }
      - { series: 'jindou_send_ack_seconds_count{instance="idle"}', values: '9x30' }
    alert_rule_test:
      - alertname: SlowAcknowledgements
        eval_time: 15m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: More than 1% of sends take over a second.
              runbook_url: docs/operate/troubleshooting.md#slowacknowledgements

  - interval: 1m
    input_series:
      - { series: 'jindou_flow_backlog_age_seconds{instance="bad",shard="0"}', values: '0x5' }
      - { series: 'jindou_flow_backlog_age_seconds{instance="bad",shard="1"}', values: '11x5' }
      - { series: 'jindou_flow_backlog_age_seconds{instance="ok",shard="0"}', values: '8x5' }
      - { series: 'jindou_flow_backlog_age_seconds{instance="ok",shard="1"}', values: '8x5' }
    alert_rule_test:
      - alertname: DeliveryBacklog
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Group messages take more than 10 s to arrive.
              runbook_url: docs/operate/troubleshooting.md#deliverybacklog

  - interval: 1m
    input_series:
      - { series: 'jindou_shed_total{instance="bad",shard="0"}', values: '0+5x10' }
      - { series: 'jindou_shed_total{instance="ok",shard="0"}', values: '7x10' }
    alert_rule_test:
      - alertname: WorkRefused
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Queues are full, and the node is shedding load.
              runbook_url: docs/operate/troubleshooting.md#workrefused

  - interval: 1m
    input_series:
      - { series: 'jindou_flow_rejected_total{instance="bad",by="channel"}', values: '0+5x15' }
      - { series: 'jindou_flow_rejected_total{instance="ok",by="channel"}', values: '0x9 7x5' }
    alert_rule_test:
      - alertname: SendsRejected
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: bad, by: channel, severity: warning }
            exp_annotations:
              summary: Flow control is rejecting sends or reads.
              runbook_url: docs/operate/troubleshooting.md#sendsrejected

  - interval: 1m
    input_series:
      - { series: 'jindou_refused_total{instance="bad",shard="0"}', values: '0 0 1' }
      - { series: 'jindou_refused_total{instance="ok",shard="0"}', values: '7 7 0' }
    alert_rule_test:
      - alertname: ConnectionsRefused
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: A connection limit has been reached.
              runbook_url: docs/operate/troubleshooting.md#connectionsrefused

  - interval: 1m
    input_series:
      - { series: 'jindou_disk_stalled{instance="bad"}', values: '0x5 1 0 0' }
      - { series: 'jindou_disk_stalled{instance="ok"}', values: '1 0x9' }
    alert_rule_test:
      - alertname: DiskStalled
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: Disk writes stalled in the last 5 minutes.
              runbook_url: docs/operate/troubleshooting.md#diskstalled

  - interval: 1m
    input_series:
      - { series: 'jindou_log_fsync_seconds_bucket{instance="bad",le="0.262144"}', values: '0+950x30' }
      - { series: 'jindou_log_fsync_seconds_count{instance="bad"}', values: '0+1000x30' }
      - { series: 'jindou_log_fsync_seconds_bucket{instance="ok",le="0.262144"}', values: '0+995x30' }
      - { series: 'jindou_log_fsync_seconds_count{instance="ok"}', values: '0+1000x30' }
    alert_rule_test:
      - alertname: DiskSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: More than 1% of fsyncs take over 260 ms.
              runbook_url: docs/operate/troubleshooting.md#diskslow

  - interval: 1m
    input_series:
      - { series: 'jindou_disk_free_bytes{instance="bad"}', values: '3200-2x120' }
      - { series: 'jindou_disk_size_bytes{instance="bad"}', values: '10000x120' }
      - { series: 'jindou_disk_reserve_bytes{instance="bad"}', values: '500x120' }
      - { series: 'jindou_disk_free_bytes{instance="ok"}', values: '3200-1x120' }
      - { series: 'jindou_disk_size_bytes{instance="ok"}', values: '10000x120' }
      - { series: 'jindou_disk_reserve_bytes{instance="ok"}', values: '500x120' }
      - { series: 'jindou_disk_free_bytes{instance="mostly_free"}', values: '9000-10x120' }
      - { series: 'jindou_disk_size_bytes{instance="mostly_free"}', values: '10000x120' }
      - { series: 'jindou_disk_reserve_bytes{instance="mostly_free"}', values: '500x120' }
    alert_rule_test:
      - alertname: DiskFilling
        eval_time: 70m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: The disk will reach its reserve within a day.
              runbook_url: docs/operate/troubleshooting.md#diskfilling

  - interval: 1m
    input_series:
      - { series: 'jindou_disk_free_bytes{instance="bad"}', values: '900x10' }
      - { series: 'jindou_disk_size_bytes{instance="bad"}', values: '10000x120' }
      - { series: 'jindou_disk_free_bytes{instance="ok"}', values: '1100x10' }
      - { series: 'jindou_disk_size_bytes{instance="ok"}', values: '10000x120' }
    alert_rule_test:
      - alertname: DiskFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Less than 10% of the disk is free.
              runbook_url: docs/operate/troubleshooting.md#diskfull

  - interval: 1m
    input_series:
      - { series: 'jindou_disk_low{instance="bad"}', values: '0 1' }
      - { series: 'jindou_disk_low{instance="ok"}', values: '1 0' }
    alert_rule_test:
      - alertname: DiskReserveReached
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: The node has reached its disk reserve.
              runbook_url: docs/operate/troubleshooting.md#diskreservereached

  - interval: 1m
    input_series:
      - { series: 'jindou_disk_writes_blocked{instance="bad"}', values: '0 1' }
      - { series: 'jindou_disk_writes_blocked{instance="ok"}', values: '1 0' }
    alert_rule_test:
      - alertname: WritesBlocked
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: New data is rejected for lack of disk space.
              runbook_url: docs/operate/troubleshooting.md#writesblocked

  - interval: 1m
    input_series:
      - { series: 'jindou_scrub_corrupt_files{instance="bad"}', values: '0 2' }
      - { series: 'jindou_scrub_corrupt_files{instance="ok"}', values: '0 0' }
    alert_rule_test:
      - alertname: DataCorrupt
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: A data file failed its checksum.
              runbook_url: docs/operate/troubleshooting.md#datacorrupt

  - interval: 1m
    input_series:
      - { series: 'jindou_purge_lag_seconds{instance="bad"}', values: '44000x2' }
      - { series: 'jindou_purge_lag_seconds{instance="ok"}', values: '43000x2' }
    alert_rule_test:
      - alertname: PurgeOverdue
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: Removed content has stayed on disk for over 12 hours.
              runbook_url: docs/operate/troubleshooting.md#purgeoverdue

  - interval: 1m
    input_series:
      - { series: 'jindou_backup_failing{instance="bad"}', values: '1x10' }
      - { series: 'jindou_backup_failing{instance="ok"}', values: '0x4 1 1 0' }
      - { series: 'jindou_backup_loss_timestamp_seconds{instance="ok"}', values: '0x10' }
      - { series: 'jindou_backup_loss_timestamp_seconds{instance="bad_loss"}', values: '60x1500' }
    alert_rule_test:
      - alertname: BackupFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: The backup schedule is failing, or found lost backup data in the last day.
              runbook_url: docs/operate/troubleshooting.md#backupfails
          - exp_labels: { instance: bad_loss, severity: warning }
            exp_annotations:
              summary: The backup schedule is failing, or found lost backup data in the last day.
              runbook_url: docs/operate/troubleshooting.md#backupfails
      - alertname: BackupFails
        eval_time: 1445m
        exp_alerts: []

  - interval: 1m
    input_series:
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="bad"}', values: '60x170' }
      - { series: 'jindou_backup_interval_seconds{instance="bad"}', values: '3600x170' }
      - { series: 'jindou_backup_archive_enabled{instance="bad"}', values: '0x170' }
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="bad_archive"}', values: '0+60x140 8400x30' }
      - { series: 'jindou_backup_interval_seconds{instance="bad_archive"}', values: '86400x170' }
      - { series: 'jindou_backup_archive_enabled{instance="bad_archive"}', values: '1x170' }
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="bad_emptied"}', values: '0+60x150 0x20' }
      - { series: 'jindou_backup_interval_seconds{instance="bad_emptied"}', values: '86400x170' }
      - { series: 'jindou_backup_archive_enabled{instance="bad_emptied"}', values: '1x170' }
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="ok"}', values: '0x59 3600x59 7200x59' }
      - { series: 'jindou_backup_interval_seconds{instance="ok"}', values: '3600x170' }
      - { series: 'jindou_backup_archive_enabled{instance="ok"}', values: '0x170' }
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="ok_archive"}', values: '0+60x170' }
      - { series: 'jindou_backup_interval_seconds{instance="ok_archive"}', values: '86400x170' }
      - { series: 'jindou_backup_archive_enabled{instance="ok_archive"}', values: '1x170' }
      - { series: 'jindou_backup_restorable_timestamp_seconds{instance="disabled"}', values: '0x170' }
      - { series: 'jindou_backup_interval_seconds{instance="disabled"}', values: '0x170' }
      - { series: 'jindou_backup_archive_enabled{instance="disabled"}', values: '0x170' }
    alert_rule_test:
      - alertname: BackupTooOld
        eval_time: 160m
        exp_alerts:
          - exp_labels: { instance: bad, severity: critical }
            exp_annotations:
              summary: The newest restorable time is too old, or nothing can be restored.
              runbook_url: docs/operate/troubleshooting.md#backuptooold
          - exp_labels: { instance: bad_archive, severity: critical }
            exp_annotations:
              summary: The newest restorable time is too old, or nothing can be restored.
              runbook_url: docs/operate/troubleshooting.md#backuptooold
          - exp_labels: { instance: bad_emptied, severity: critical }
            exp_annotations:
              summary: The newest restorable time is too old, or nothing can be restored.
              runbook_url: docs/operate/troubleshooting.md#backuptooold

  - interval: 1m
    input_series:
      - { series: 'jindou_tls_certificate_expiry_timestamp_seconds{instance="bad",certificate="client"}', values: '1123200x10' }
      - { series: 'jindou_tls_certificate_expiry_timestamp_seconds{instance="ok",certificate="client"}', values: '1296000x10' }
      - { series: 'jindou_tls_certificate_expiry_timestamp_seconds{instance="plaintext",certificate="client"}', values: '0x10' }
      - { series: 'jindou_tls_certificate_expiry_timestamp_seconds{instance="bad_expired",certificate="client"}', values: '1x10' }
    alert_rule_test:
      - alertname: CertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { instance: bad, certificate: client, severity: warning }
            exp_annotations:
              summary: The client certificate expires within 14 days, or has expired.
              runbook_url: docs/operate/troubleshooting.md#certificateexpires
          - exp_labels: { instance: bad_expired, certificate: client, severity: warning }
            exp_annotations:
              summary: The client certificate expires within 14 days, or has expired.
              runbook_url: docs/operate/troubleshooting.md#certificateexpires

  - interval: 1m
    input_series:
      - { series: 'jindou_tls_reload_failed{instance="bad"}', values: '1x10' }
      - { series: 'jindou_tls_reload_failed{instance="ok"}', values: '0x5 1 0' }
    alert_rule_test:
      - alertname: CertificateRejected
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: New certificate files are invalid.
              runbook_url: docs/operate/troubleshooting.md#certificaterejected

  - interval: 1m
    input_series:
      - { series: 'jindou_hook_verdicts_total{instance="bad",verdict="none_refused"}', values: '0+1x10' }
      - { series: 'jindou_hook_verdicts_total{instance="ok",verdict="refuse"}', values: '0+1x10' }
    alert_rule_test:
      - alertname: HookFails
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, verdict: none_refused, severity: warning }
            exp_annotations:
              summary: A moderation hook or plugin returns no verdicts.
              runbook_url: docs/operate/troubleshooting.md#hookfails

  - interval: 1m
    input_series:
      - { series: 'jindou_plugin_unavailable{instance="bad"}', values: '1 1 1 0 1 1 1 0 1' }
      - { series: 'jindou_plugin_unavailable{instance="ok"}', values: '1 0 0 0 0 0 0 0 1' }
    alert_rule_test:
      - alertname: PluginUnavailable
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: A plugin is not connected or not responding.
              runbook_url: docs/operate/troubleshooting.md#pluginunavailable

  - interval: 1m
    input_series:
      - { series: 'jindou_webhook_failures_total{instance="bad"}', values: '0+1x15' }
      - { series: 'jindou_webhook_failures_total{instance="ok"}', values: '0x9 1x5' }
    alert_rule_test:
      - alertname: WebhookFails
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: The webhook receiver is failing.
              runbook_url: docs/operate/troubleshooting.md#webhookfails

  - interval: 1m
    input_series:
      - { series: 'jindou_paused{instance="bad",what="retention"}', values: '1x10' }
      - { series: 'jindou_paused{instance="ok",what="clients"}', values: '1 1 0x8' }
      - { series: 'jindou_paused{instance="new",what="writes"}', values: '1x10' }
    alert_rule_test:
      - alertname: PausedAfterRestore
        eval_time: 8m
        exp_alerts:
          - exp_labels: { instance: bad, what: retention, severity: warning }
            exp_annotations:
              summary: A restore, recovery or import has paused retention. To resume, run jindou cluster unpause retention.
              runbook_url: docs/operate/troubleshooting.md#pausedafterrestore
      - alertname: MigrationUnfinished
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: new, what: writes }
            exp_annotations:
              summary: Writes are rejected until the migration from WuKongIM has finished.
              runbook_url: docs/operate/troubleshooting.md#migrationunfinished

  - interval: 1m
    input_series:
      - { series: 'jindou_client_api_requests_total{instance="bad",route="/sync",status="200"}', values: '0+64x15' }
      - { series: 'jindou_client_api_requests_total{instance="bad",route="/sync",status="429"}', values: '0+30x15' }
      - { series: 'jindou_client_api_requests_total{instance="bad",route="other",status="503"}', values: '0+6x15' }
      - { series: 'jindou_client_api_requests_total{instance="bad",route="/health",status="200"}', values: '0+100x15' }
      - { series: 'jindou_client_api_requests_total{instance="ok",route="/sync",status="200"}', values: '0+76x15' }
      - { series: 'jindou_client_api_requests_total{instance="ok",route="/sync",status="429"}', values: '0+20x15' }
      - { series: 'jindou_client_api_requests_total{instance="ok",route="other",status="503"}', values: '0+4x15' }
      - { series: 'jindou_client_api_requests_total{instance="ok",route="/health",status="503"}', values: '0+100x15' }
      - { series: 'jindou_client_api_request_seconds_bucket{instance="bad",le="1.048576"}', values: '0+94x15' }
      - { series: 'jindou_client_api_request_seconds_count{instance="bad"}', values: '0+100x15' }
      - { series: 'jindou_client_api_request_seconds_bucket{instance="ok",le="1.048576"}', values: '0+96x15' }
      - { series: 'jindou_client_api_request_seconds_count{instance="ok"}', values: '0+100x15' }
    alert_rule_test:
      - alertname: ClientApiFails
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: More than 5% of client API requests get 503.
              runbook_url: docs/operate/troubleshooting.md#clientapifails
      - alertname: ClientApiRateLimited
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: More than 25% of client API requests get 429.
              runbook_url: docs/operate/troubleshooting.md#clientapiratelimited
      - alertname: ClientApiSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: { instance: bad, severity: warning }
            exp_annotations:
              summary: More than 5% of client API requests take over a second.
              runbook_url: docs/operate/troubleshooting.md#clientapislow
