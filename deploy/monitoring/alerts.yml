# Alert rules for Prometheus. Scrape each cluster under a job name of its own.
# docs/guide/monitoring.md says what to do about each alert.
groups:
  - name: ringhold
    rules:
      - alert: RingholdUnreachable
        expr: >-
          up == 0 and on (job, instance) last_over_time(ringhold_build_info[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape the node.
      - alert: RingholdQuorumLost
        expr: >-
          ringhold_cluster_quorum_lost > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node is not a member or cannot reach a quorum, so no slot can fail over.
      - alert: RingholdSlotsUnavailable
        expr: >-
          max by (job) (ringhold_cluster_unavailable_slots) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Some slots have no primary, so requests for their keys fail.
      - alert: RingholdOperatorNeeded
        expr: >-
          max by (job) (ringhold_cluster_undeclared_nodes) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Unresponsive nodes will not be declared dead automatically.
      - alert: RingholdDataLost
        expr: >-
          max by (job) (increase(ringhold_cluster_slot_resets_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Slots lost every replica and came back empty.
      - alert: RingholdRequestsFailing
        expr: >-
          sum by (job) (rate(ringhold_errors_total{cause=~"TRYAGAIN|INDOUBT|CLUSTERDOWN|NOREPLICAS|not-served|in-doubt|cluster-down|too-few-copies|too-much-in-flight"}[2m]))
          > 0.01 * sum by (job) (rate(ringhold_request_duration_seconds_count[2m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than 1% of requests fail because of the state of the cluster.
      - alert: RingholdOutOfMemory
        expr: >-
          sum by (job) (rate(ringhold_errors_total{cause=~"OOM|no-room"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Writes are refused because no entry may be evicted.
      - alert: RingholdNodeDead
        expr: >-
          max by (job) (ringhold_cluster_nodes{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node has failed and not returned.
      - alert: RingholdSlotsDegraded
        expr: >-
          max by (job) (ringhold_cluster_degraded_slots) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Slots have too few replicas, so another failure may lose entries.
      - alert: RingholdVotersMissing
        expr: >-
          max by (job) (ringhold_cluster_missing_voters) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A voter is dead and has not been replaced.
      - alert: RingholdFrequentElections
        expr: >-
          max by (job) (delta(ringhold_raft_term[15m])) > 8
        labels: {severity: warning}
        annotations:
          summary: The metadata leader keeps changing.
      - alert: RingholdLinkCut
        expr: >-
          ringhold_cluster_cut_links > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node reaches a peer only through a relay.
      - alert: RingholdNodeRejoined
        expr: >-
          increase(ringhold_rejoins_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The node dropped its entries and joined again.
      - alert: RingholdProtocolFault
        expr: >-
          increase(ringhold_invalidated_replicas_total[15m])
          + increase(ringhold_peer_violations_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A replica failed a consistency check, or a peer violated the protocol.
      - alert: RingholdHighLatency
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (
          rate(ringhold_request_duration_seconds_bucket[5m]))) > 0.025
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency is above 25 ms.
      - alert: RingholdReplicationSlow
        expr: >-
          histogram_quantile(0.99, rate(ringhold_replication_lag_seconds_bucket[5m])) > 0.025
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of writes wait over 25 ms for their replicas.
      - alert: RingholdConnectionsNearLimit
        expr: >-
          ringhold_connections / ringhold_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 90% of the allowed connections are open.
      - alert: RingholdRestoreFailed
        expr: ringhold_backup_restore_failed > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The cluster lost its entries, and did not restore its backup in full.
      - alert: RingholdBackupOverdue
        expr: >-
          time() - ringhold_backup_last_success_timestamp_seconds
          > 2 * (ringhold_backup_interval_seconds > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last good scheduled backup is more than two intervals old.
      - alert: RingholdCertificateExpiring
        expr: ringhold_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within a week.
      - alert: RingholdWritesLost
        expr: increase(ringhold_transaction_writes_lost_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: The node could not apply a committed write of a transaction.
      - alert: RingholdDiskFailing
        expr: ringhold_disk_problem{problem="failing"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node cannot write its metadata log, so it does not vote.
      - alert: RingholdDiskFull
        expr: ringhold_disk_problem{problem="full"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of the data directory is full.
      - alert: RingholdDiskSlow
        expr: ringhold_disk_problem{problem="slow"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A write to the metadata log takes over a second.
      - alert: RingholdVoterStuck
        expr: max by (job) (ringhold_cluster_stuck_voters) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A running voter stores no entries of the metadata log.
      - alert: RingholdProtectionOptional
        expr: ringhold_protection_optional > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node does not require its secret, TLS or passwords.
      - alert: RingholdNodeSlow
        expr: max by (job) (ringhold_cluster_slow_nodes) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node gets no slots because its links are slow.
      - alert: RingholdLinkSlow
        expr: ringhold_cluster_slow_links > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A link to a peer is late or loses data.
      - alert: RingholdNodesStalling
        expr: max by (job) (ringhold_failover_backoff_seconds) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Nodes keep stalling, so failovers wait longer.
