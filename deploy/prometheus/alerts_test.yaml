# Run by `make dashboards` (promtool test rules). The rules behind `sluice_alert` have their tests in monitor/.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: SluiceAlert, if it lasts, also if another node begins to report it, and not for info
    interval: 1m
    input_series:
      - {series: 'sluice_alert{job="sluice",instance="a",kind="kafka_unreachable",severity="critical",node_name="sluice-0"}', values: '1x3 stale'}
      - {series: 'sluice_alert{job="sluice",instance="a",kind="no_workers",severity="warning",queue="q"}', values: '1x3 stale'}
      - {series: 'sluice_alert{job="sluice",instance="b",kind="no_workers",severity="warning",queue="q"}', values: '_x4 1x5'}
      - {series: 'sluice_alert{job="sluice",instance="b",kind="hanging",severity="warning",group="g"}', values: '1x3 stale'}
      - {series: 'sluice_alert{job="sluice",instance="b",kind="too_slow",severity="info",group="g"}', values: '1x9'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - expr: count by (alertname, kind, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SluiceAlert", kind="kafka_unreachable", severity="critical"}', value: 1}]
    alert_rule_test:
      - alertname: SluiceAlert
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: sluice, kind: no_workers, severity: warning, queue: q}
            exp_annotations:
              summary: Sluice reports no_workers for queue q
              description: The overview of the console has the details, and so has GET /api/alerts on the admin port.
              runbook: docs/operate/runbook.md#no_workers

  - name: SluiceAlert names the principal of a group
    interval: 1m
    input_series:
      - {series: 'sluice_alert{job="sluice",kind="hanging",severity="warning",group="g",principal="billing"}', values: '1x9'}
    alert_rule_test:
      - alertname: SluiceAlert
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: sluice, kind: hanging, severity: warning, group: g, principal: billing}
            exp_annotations:
              summary: Sluice reports hanging for group g of billing
              description: The overview of the console has the details, and so has GET /api/alerts on the admin port.
              runbook: docs/operate/runbook.md#hanging

  - name: SluiceAlert continues through a short gap, and ends later
    interval: 1m
    input_series:
      - {series: 'sluice_alert{job="sluice",kind="hanging",severity="warning",group="g"}', values: '1x6 stale 1 stale'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 7m30s, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: []}

  - name: SluiceNodeDown, only for nodes of Sluice
    interval: 15s
    input_series:
      - {series: 'up{job="sluice",instance="a"}', values: '1x8 0x20'}
      - {series: 'sluice_sessions{job="sluice",instance="a"}', values: '3x8 stale'}
      - {series: 'up{job="other",instance="b"}', values: '0x30'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: []}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SluiceNodeDown", instance="a"}', value: 1}]
