# Each alert fires for the job "bad", and not for the job "good".
rule_files: [../monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="good"}'
        values: '1+0x40'
      - series: 'up{job="bad"}'
        values: '0+0x40'
      - series: 'ringhold_build_info{job="good"}'
        values: '1+0x40'
      - series: 'ringhold_build_info{job="bad"}'
        values: '1'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdUnreachable",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_quorum_lost{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_quorum_lost{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdQuorumLost",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_unavailable_slots{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_unavailable_slots{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdSlotsUnavailable",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_undeclared_nodes{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_undeclared_nodes{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdOperatorNeeded",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_slot_resets_total{job="good"}'
        values: '3+0x40'
      - series: 'ringhold_cluster_slot_resets_total{job="bad"}'
        values: '0+1x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdDataLost",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_errors_total{job="good",cause="TRYAGAIN"}'
        values: '0+1x40'
      - series: 'ringhold_errors_total{job="bad",cause="TRYAGAIN"}'
        values: '0+20x40'
      - series: 'ringhold_errors_total{job="good",cause="MOVED"}'
        values: '0+500x40'
      - series: 'ringhold_errors_total{job="bad",cause="MOVED"}'
        values: '0+0x40'
      - series: 'ringhold_request_duration_seconds_count{job="good"}'
        values: '0+1000x40'
      - series: 'ringhold_request_duration_seconds_count{job="bad"}'
        values: '0+1000x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdRequestsFailing",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_errors_total{job="good",cause="OOM"}'
        values: '3+0x40'
      - series: 'ringhold_errors_total{job="bad",cause="OOM"}'
        values: '0+1x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdOutOfMemory",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_nodes{job="good",state="dead"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_nodes{job="bad",state="dead"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdNodeDead",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_degraded_slots{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_degraded_slots{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdSlotsDegraded",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_missing_voters{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_missing_voters{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdVotersMissing",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_raft_term{job="good"}'
        values: '3+0x40'
      - series: 'ringhold_raft_term{job="bad"}'
        values: '0+1x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdFrequentElections",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_cut_links{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_cut_links{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdLinkCut",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_rejoins_total{job="good"}'
        values: '3+0x40'
      - series: 'ringhold_rejoins_total{job="bad"}'
        values: '0+1x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdNodeRejoined",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_invalidated_replicas_total{job="good"}'
        values: '3+0x40'
      - series: 'ringhold_invalidated_replicas_total{job="bad"}'
        values: '0+1x40'
      - series: 'ringhold_peer_violations_total{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_peer_violations_total{job="bad"}'
        values: '0+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdProtocolFault",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_request_duration_seconds_bucket{job="good",le="0.001"}'
        values: '0+6000x40'
      - series: 'ringhold_request_duration_seconds_bucket{job="bad",le="0.001"}'
        values: '0+3000x40'
      - series: 'ringhold_request_duration_seconds_bucket{job="good",le="0.1"}'
        values: '0+6000x40'
      - series: 'ringhold_request_duration_seconds_bucket{job="bad",le="0.1"}'
        values: '0+6000x40'
      - series: 'ringhold_request_duration_seconds_bucket{job="good",le="+Inf"}'
        values: '0+6000x40'
      - series: 'ringhold_request_duration_seconds_bucket{job="bad",le="+Inf"}'
        values: '0+6000x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdHighLatency",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_replication_lag_seconds_bucket{job="good",le="0.001"}'
        values: '0+6000x40'
      - series: 'ringhold_replication_lag_seconds_bucket{job="bad",le="0.001"}'
        values: '0+3000x40'
      - series: 'ringhold_replication_lag_seconds_bucket{job="good",le="0.1"}'
        values: '0+6000x40'
      - series: 'ringhold_replication_lag_seconds_bucket{job="bad",le="0.1"}'
        values: '0+6000x40'
      - series: 'ringhold_replication_lag_seconds_bucket{job="good",le="+Inf"}'
        values: '0+6000x40'
      - series: 'ringhold_replication_lag_seconds_bucket{job="bad",le="+Inf"}'
        values: '0+6000x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdReplicationSlow",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_connections{job="good"}'
        values: '80+0x40'
      - series: 'ringhold_connections{job="bad"}'
        values: '95+0x40'
      - series: 'ringhold_connections_limit{job="good"}'
        values: '100+0x40'
      - series: 'ringhold_connections_limit{job="bad"}'
        values: '100+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdConnectionsNearLimit",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_backup_last_success_timestamp_seconds{job="good"}'
        values: '0+60x40'
      - series: 'ringhold_backup_last_success_timestamp_seconds{job="bad"}'
        values: '0+0x40'
      - series: 'ringhold_backup_last_success_timestamp_seconds{job="off"}'
        values: '0+0x40'
      - series: 'ringhold_backup_interval_seconds{job="good"}'
        values: '60+0x40'
      - series: 'ringhold_backup_interval_seconds{job="bad"}'
        values: '60+0x40'
      - series: 'ringhold_backup_interval_seconds{job="off"}'
        values: '0+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdBackupOverdue",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_backup_restore_failed{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_backup_restore_failed{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdRestoreFailed",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_certificate_expiry_timestamp_seconds{job="good"}'
        values: '700000+0x40'
      - series: 'ringhold_certificate_expiry_timestamp_seconds{job="bad"}'
        values: '600000+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdCertificateExpiring",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_transaction_writes_lost_total{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_transaction_writes_lost_total{job="bad"}'
        values: '0+1x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdWritesLost",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_disk_problem{job="good",problem="failing"}'
        values: '0+0x40'
      - series: 'ringhold_disk_problem{job="bad",problem="failing"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdDiskFailing",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_disk_problem{job="good",problem="full"}'
        values: '0+0x40'
      - series: 'ringhold_disk_problem{job="bad",problem="full"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdDiskFull",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_disk_problem{job="good",problem="slow"}'
        values: '0+0x40'
      - series: 'ringhold_disk_problem{job="bad",problem="slow"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdDiskSlow",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_stuck_voters{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_stuck_voters{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdVoterStuck",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_protection_optional{job="good",protection="tls"}'
        values: '0+0x40'
      - series: 'ringhold_protection_optional{job="bad",protection="tls"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdProtectionOptional",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_slow_nodes{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_slow_nodes{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdNodeSlow",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_cluster_slow_links{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_cluster_slow_links{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdLinkSlow",job="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'ringhold_failover_backoff_seconds{job="good"}'
        values: '0+0x40'
      - series: 'ringhold_failover_backoff_seconds{job="bad"}'
        values: '1+0x40'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingholdNodesStalling",job="bad"}', value: 1}]
