# An alert fires for the job that has its problem, once that has lasted.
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
      - series: 'ringhold_health_problem{job="good",instance="a",code="out-of-memory"}'
        values: '1 1 1 0+0x37'
      - series: 'ringhold_health_problem{job="bad",instance="a",code="out-of-memory"}'
        values: '1 0 1 0 1 0 1 0'
      - series: 'ringhold_health_problem{job="bad",instance="b",code="out-of-memory"}'
        values: '0 1 0 1 0 1 0 1'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RingholdOutOfMemory",job="bad"}', value: 1}]
  # An alert names its node, and keeps the namespace of its target.
  - interval: 1m
    input_series:
      - series: 'ringhold_health_problem{job="j",namespace="n",instance="a",code="disk-failing"}'
        values: '1+0x10'
      - series: 'ringhold_health_subject{job="j",namespace="n",instance="a",code="dead-nodes",subject="c"}'
        values: '1+0x10'
      - series: 'ringhold_health_subject{job="j",namespace="n",instance="b",code="dead-nodes",subject="c"}'
        values: '1+0x10'
    promql_expr_test:
      - expr: count by (alertname, namespace, instance, subject) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RingholdDiskFailing",namespace="n",instance="a"}', value: 1}
          - {labels: '{alertname="RingholdNodeDead",namespace="n",subject="c"}', value: 1}
