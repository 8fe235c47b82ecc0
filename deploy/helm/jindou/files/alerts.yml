# Prometheus alert rules. See docs/operate/monitoring.md#alerts.
# The source is deploy/monitoring/alerts.yml, of which the Helm chart has a generated copy.
groups:
  - name: jindou-cluster
    rules:
      - alert: NodeDown
        expr: up{job=~".*(jindou|wukongim).*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The node cannot be scraped.
          runbook_url: docs/operate/troubleshooting.md#nodedown

      - alert: NoTargets
        expr: >-
          absent(up{job=~".*(jindou|wukongim).*"})
          or group by (job) (present_over_time(up{job=~".*(jindou|wukongim).*"}[1h])) unless group by (job) (up{job=~".*(jindou|wukongim).*"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus has no nodes to scrape.
          runbook_url: docs/operate/troubleshooting.md#notargets

      - alert: NodeUnhealthy
        expr: jindou_healthy == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The node is running but cannot serve.
          runbook_url: docs/operate/troubleshooting.md#nodeunhealthy

      - alert: NodeRestarts
        expr: changes(process_start_time_seconds{job=~".*(jindou|wukongim).*"}[1h]) > 2
        labels: { severity: warning }
        annotations:
          summary: The node restarted more than twice in an hour.
          runbook_url: docs/operate/troubleshooting.md#noderestarts

      - alert: GroupsUnavailable
        expr: jindou_groups_leaderless > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Raft groups have no working leader.
          runbook_url: docs/operate/troubleshooting.md#groupsunavailable

      - alert: NoMajority
        # If the target has a label named node, Prometheus renames the peer's label to exported_node.
        expr: 2 * (1 + sum without (node, exported_node) (jindou_peer_up)) <= 1 + count without (node, exported_node) (jindou_peer_up)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The node cannot reach a majority of the cluster.
          runbook_url: docs/operate/troubleshooting.md#nomajority

      - alert: NodeNotReached
        expr: jindou_peer_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Peer {{ or $labels.exported_node $labels.node }} is unreachable.
          runbook_url: docs/operate/troubleshooting.md#nodenotreached

      - alert: TooFewReplicas
        expr: jindou_groups_short > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Raft groups are under-replicated.
          runbook_url: docs/operate/troubleshooting.md#toofewreplicas

      - alert: SettingsDiffer
        # A rolling restart may be changing them. Not later than TooFewReplicas, which it can explain.
        expr: jindou_nodes_differing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Nodes disagree on a cluster-wide setting, which jindou cluster status names.
          runbook_url: docs/operate/troubleshooting.md#settingsdiffer

      - alert: FaultToleranceReduced
        # The metadata group has at most five voters.
        expr: jindou_tolerated_node_failures < clamp_max(floor((jindou_voters_wanted - 1) / 2), 2)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The cluster tolerates fewer node failures than its replica count allows.
          runbook_url: docs/operate/troubleshooting.md#faulttolerancereduced

      - alert: ZoneFailureNotTolerated
        expr: jindou_tolerated_zone_failures == 0 and jindou_zones >= 3 and jindou_voters_wanted >= 3
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The loss of one zone would make Raft groups unavailable.
          runbook_url: docs/operate/troubleshooting.md#zonefailurenottolerated

      - alert: NodeDead
        expr: jindou_nodes_dead > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A node has been offline for longer than cluster.healAfter.
          runbook_url: docs/operate/troubleshooting.md#nodedead

      - alert: HealingBlocked
        expr: jindou_healing_blocked > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The replicas of a dead node cannot be rebuilt ({{ $labels.reason }}).
          runbook_url: docs/operate/troubleshooting.md#healingblocked

      - alert: FollowerBehind
        expr: jindou_follower_lag_entries > 10000 and jindou_peer_up == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Peer {{ or $labels.exported_node $labels.node }} has high replication lag.
          runbook_url: docs/operate/troubleshooting.md#followerbehind

      - alert: LeadersChange
        expr: increase(jindou_leader_changes_total[10m]) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Leadership keeps changing.
          runbook_url: docs/operate/troubleshooting.md#leaderschange

      - alert: ClockSkew
        expr: abs(jindou_clock_skew_seconds) > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The node's clock disagrees with the other nodes' clocks.
          runbook_url: docs/operate/troubleshooting.md#clockskew

  - name: jindou-traffic
    rules:
      - alert: SlowAcknowledgements
        expr: rate(jindou_send_ack_seconds_bucket{le="1.048576"}[5m]) / ignoring (le) rate(jindou_send_ack_seconds_count[5m]) < 0.99
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of sends take over a second.
          runbook_url: docs/operate/troubleshooting.md#slowacknowledgements

      - alert: DeliveryBacklog
        expr: max without (shard) (jindou_flow_backlog_age_seconds) > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Group messages take more than 10 s to arrive.
          runbook_url: docs/operate/troubleshooting.md#deliverybacklog

      - alert: WorkRefused
        expr: sum without (shard) (rate(jindou_shed_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Queues are full, and the node is shedding load.
          runbook_url: docs/operate/troubleshooting.md#workrefused

      - alert: SendsRejected
        expr: rate(jindou_flow_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Flow control is rejecting sends or reads.
          runbook_url: docs/operate/troubleshooting.md#sendsrejected

      - alert: ConnectionsRefused
        expr: sum without (shard) (increase(jindou_refused_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A connection limit has been reached.
          runbook_url: docs/operate/troubleshooting.md#connectionsrefused

      - alert: ClientApiFails
        expr: >-
          sum without (route, status) (rate(jindou_client_api_requests_total{route!="/health",status="503"}[5m]))
          / sum without (route, status) (rate(jindou_client_api_requests_total{route!="/health"}[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 5% of client API requests get 503.
          runbook_url: docs/operate/troubleshooting.md#clientapifails

      - alert: ClientApiRateLimited
        expr: >-
          sum without (route, status) (rate(jindou_client_api_requests_total{route!="/health",status="429"}[5m]))
          / sum without (route, status) (rate(jindou_client_api_requests_total{route!="/health"}[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 25% of client API requests get 429.
          runbook_url: docs/operate/troubleshooting.md#clientapiratelimited

      - alert: ClientApiSlow
        expr: rate(jindou_client_api_request_seconds_bucket{le="1.048576"}[5m]) / ignoring (le) rate(jindou_client_api_request_seconds_count[5m]) < 0.95
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 5% of client API requests take over a second.
          runbook_url: docs/operate/troubleshooting.md#clientapislow

  - name: jindou-storage
    rules:
      - alert: DiskStalled
        expr: max_over_time(jindou_disk_stalled[5m]) == 1
        labels: { severity: critical }
        annotations:
          summary: Disk writes stalled in the last 5 minutes.
          runbook_url: docs/operate/troubleshooting.md#diskstalled

      - alert: DiskSlow
        expr: rate(jindou_log_fsync_seconds_bucket{le="0.262144"}[5m]) / ignoring (le) rate(jindou_log_fsync_seconds_count[5m]) < 0.99
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of fsyncs take over 260 ms.
          runbook_url: docs/operate/troubleshooting.md#diskslow

      - alert: DiskFilling
        expr: >-
          predict_linear(jindou_disk_free_bytes[6h], 86400) < jindou_disk_reserve_bytes
          and jindou_disk_free_bytes / jindou_disk_size_bytes < 0.4
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The disk will reach its reserve within a day.
          runbook_url: docs/operate/troubleshooting.md#diskfilling

      - alert: DiskFull
        expr: jindou_disk_free_bytes / jindou_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Less than 10% of the disk is free.
          runbook_url: docs/operate/troubleshooting.md#diskfull

      - alert: DiskReserveReached
        expr: jindou_disk_low == 1
        labels: { severity: critical }
        annotations:
          summary: The node has reached its disk reserve.
          runbook_url: docs/operate/troubleshooting.md#diskreservereached

      - alert: WritesBlocked
        expr: jindou_disk_writes_blocked == 1
        labels: { severity: critical }
        annotations:
          summary: New data is rejected for lack of disk space.
          runbook_url: docs/operate/troubleshooting.md#writesblocked

      - alert: DataCorrupt
        expr: jindou_scrub_corrupt_files > 0
        labels: { severity: critical }
        annotations:
          summary: A data file failed its checksum.
          runbook_url: docs/operate/troubleshooting.md#datacorrupt

      - alert: StorageVolatile
        expr: jindou_storage_volatile == 1
        labels: { severity: critical }
        annotations:
          summary: Storage for {{ $labels.what }} does not outlive the container or a reboot.
          runbook_url: docs/operate/troubleshooting.md#storagevolatile

      - alert: PurgeOverdue
        expr: jindou_purge_lag_seconds > 12 * 3600 # half of retention.purgeTime
        labels: { severity: warning }
        annotations:
          summary: Removed content has stayed on disk for over 12 hours.
          runbook_url: docs/operate/troubleshooting.md#purgeoverdue

  - name: jindou-backups
    rules:
      - alert: BackupTooOld
        # 5 minutes, plus 1.5 times backup.interval without archiving.
        expr: >-
          time() - jindou_backup_restorable_timestamp_seconds
          > 300 + 1.5 * (jindou_backup_interval_seconds > 0) * (1 - jindou_backup_archive_enabled)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The newest restorable time is too old, or nothing can be restored.
          runbook_url: docs/operate/troubleshooting.md#backuptooold

      - alert: BackupFails
        expr: jindou_backup_failing == 1 or time() - (jindou_backup_loss_timestamp_seconds > 0) < 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The backup schedule is failing, or found lost backup data in the last day.
          runbook_url: docs/operate/troubleshooting.md#backupfails

      - alert: PausedAfterRestore
        expr: jindou_paused{what!~"writes|conversion"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A restore, recovery or import has paused {{ $labels.what }}. To resume, run jindou cluster unpause {{ $labels.what }}.
          runbook_url: docs/operate/troubleshooting.md#pausedafterrestore

      - alert: MigrationUnfinished
        expr: jindou_paused{what=~"writes|conversion"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Writes are rejected until the migration from WuKongIM has finished.
          runbook_url: docs/operate/troubleshooting.md#migrationunfinished

  - name: jindou-integrations
    rules:
      - alert: CertificateExpires
        expr: (jindou_tls_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.certificate }} certificate expires within 14 days, or has expired.
          runbook_url: docs/operate/troubleshooting.md#certificateexpires

      - alert: CertificateRejected
        expr: jindou_tls_reload_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: New certificate files are invalid.
          runbook_url: docs/operate/troubleshooting.md#certificaterejected

      - alert: HookFails
        expr: increase(jindou_hook_verdicts_total{verdict=~"none_.*"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A moderation hook or plugin returns no verdicts.
          runbook_url: docs/operate/troubleshooting.md#hookfails

      - alert: PluginUnavailable
        expr: avg_over_time(jindou_plugin_unavailable[5m]) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A plugin is not connected or not responding.
          runbook_url: docs/operate/troubleshooting.md#pluginunavailable

      - alert: WebhookFails
        expr: increase(jindou_webhook_failures_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The webhook receiver is failing.
          runbook_url: docs/operate/troubleshooting.md#webhookfails
