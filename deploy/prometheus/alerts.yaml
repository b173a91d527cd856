# `critical` alerts need action at once, `warning` alerts during working hours. `namespace` is empty outside
# of Kubernetes.
#
# The nodes apply most rules themselves, and show the result in the console and as `sluice_alert`. Route
# or silence these alerts by their labels `kind`, `group`, `queue` and `principal`.
groups:
  - name: sluice
    rules:
      - alert: SluiceAlert
        expr: max by (namespace, job, kind, node_name, group, queue, principal) (sluice_alert{severity="critical"})
        for: 90s
        labels: {severity: critical}
        annotations: &alert
          summary: >-
            Sluice reports {{ $labels.kind }}{{ with $labels.node_name }} for node {{ . }}{{ end
            }}{{ with $labels.group }} for group {{ . }}{{ end }}{{ with $labels.principal }} of {{ . }}{{ end
            }}{{ with $labels.queue }} for queue {{ . }}{{ end }}
          description: The overview of the console has the details, and so has GET /api/alerts on the admin port.
          runbook: docs/operate/runbook.md#{{ $labels.kind }}

      - alert: SluiceAlert
        expr: max by (namespace, job, kind, node_name, group, queue, principal) (sluice_alert{severity="warning"})
        for: 5m
        # A session that moves to another node is observed anew. This needs Prometheus 2.42.
        keep_firing_for: 5m
        labels: {severity: warning}
        annotations: *alert

      - alert: SluiceNodeDown
        # Only jobs with a metric of Sluice in the last hour.
        expr: |
          up == 0
          and on (namespace, job) group by (namespace, job) (last_over_time(sluice_sessions[1h]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Sluice node {{ $labels.instance }} does not respond
          description: Prometheus cannot reach it. If the node is gone, its sessions continue on the other nodes. If a majority of the nodes is lost, clients can no longer subscribe or seek.
          runbook: docs/operate/runbook.md#sluicenodedown
