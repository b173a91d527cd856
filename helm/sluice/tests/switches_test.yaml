suite: optional objects
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [poddisruptionbudget.yaml, servicemonitor.yaml, podmonitor.yaml, prometheusrule.yaml, dashboard.yaml, horizontalpodautoscaler.yaml, tests/smoke.yaml]
tests:
  - it: needs no extensions of Kubernetes by default
    asserts:
      - hasDocuments: {count: 0}
        template: servicemonitor.yaml
      - hasDocuments: {count: 0}
        template: podmonitor.yaml
      - hasDocuments: {count: 0}
        template: prometheusrule.yaml
      - hasDocuments: {count: 0}
        template: dashboard.yaml
      - hasDocuments: {count: 0}
        template: horizontalpodautoscaler.yaml

  - it: is scraped through the Service with the admin port
    template: servicemonitor.yaml
    set:
      monitoring.serviceMonitor: {enabled: true, labels: {release: prometheus}}
    asserts:
      - equal: {path: 'spec.selector.matchLabels["app.kubernetes.io/component"]', value: internal}
      - equal: {path: 'spec.endpoints[0].port', value: admin}
      - equal: {path: metadata.labels.release, value: prometheus}

  - it: is scraped at each pod
    template: podmonitor.yaml
    set: {monitoring.podMonitor.enabled: true}
    asserts:
      - equal: {path: 'spec.podMetricsEndpoints[0].port', value: admin}
      - equal: {path: 'spec.selector.matchLabels["app.kubernetes.io/component"]', value: node}

  - it: includes the alerts and the dashboard
    set:
      monitoring.prometheusRule.enabled: true
      monitoring.dashboard.enabled: true
    asserts:
      - isNotEmpty: {path: 'spec.groups[0].rules'}
        template: prometheusrule.yaml
      - matchRegex: {path: 'data["sluice.json"]', pattern: '"title": "Sluice"'}
        template: dashboard.yaml
      - equal: {path: metadata.labels.grafana_dashboard, value: "1"}
        template: dashboard.yaml

  - it: scales up quickly and down slowly
    template: horizontalpodautoscaler.yaml
    set: {autoscaling.enabled: true}
    asserts:
      - equal: {path: spec.scaleTargetRef, value: {apiVersion: apps/v1, kind: StatefulSet, name: proxy-sluice}}
      - equal: {path: spec.minReplicas, value: 3}
      - equal: {path: spec.maxReplicas, value: 5}
      - equal: {path: 'spec.behavior.scaleUp.policies[0].type', value: Percent}
      - equal: {path: 'spec.behavior.scaleDown.policies[0].value', value: 1}

  - it: allows the drain of a machine if its node is not ready
    template: poddisruptionbudget.yaml
    asserts:
      - equal: {path: spec.maxUnavailable, value: 1}
      - equal: {path: spec.unhealthyPodEvictionPolicy, value: AlwaysAllow}

  - it: has a smoke test
    template: tests/smoke.yaml
    asserts:
      - equal: {path: 'metadata.annotations["helm.sh/hook"]', value: test}
      - equal: {path: 'metadata.labels["app.kubernetes.io/component"]', value: test}
      - equal: {path: 'spec.containers[0].args', value: [smoke-test, "http://proxy-sluice:80"]}
      - notExists: {path: spec.volumes}

  - it: runs the smoke test with the image of the nodes, on their machines
    template: tests/smoke.yaml
    set:
      image: {repository: registry.example/sluice, tag: "1"}
      nodeSelector: {kubernetes.io/arch: arm64}
    asserts:
      - equal: {path: 'spec.containers[0].image', value: "registry.example/sluice:1"}
      - equal: {path: spec.nodeSelector, value: {kubernetes.io/arch: arm64}}

  - it: passes relabelings and the timeout to the ServiceMonitor
    template: servicemonitor.yaml
    set:
      monitoring.serviceMonitor.enabled: true
      monitoring.serviceMonitor.scrapeTimeout: 5s
      monitoring.serviceMonitor.relabelings: &relabelings
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: machine}
      monitoring.serviceMonitor.metricRelabelings: &metricRelabelings
        - {action: drop, sourceLabels: [__name__], regex: process_.*}
    asserts:
      - equal:
          path: spec.endpoints
          value: &endpoints
            - port: admin
              path: /metrics
              interval: 15s
              scrapeTimeout: 5s
              relabelings: *relabelings
              metricRelabelings: *metricRelabelings

  - it: passes relabelings and the timeout to the PodMonitor
    template: podmonitor.yaml
    set:
      monitoring.podMonitor.enabled: true
      monitoring.podMonitor.scrapeTimeout: 5s
      monitoring.podMonitor.relabelings: *relabelings
      monitoring.podMonitor.metricRelabelings: *metricRelabelings
    asserts:
      - equal: {path: spec.podMetricsEndpoints, value: *endpoints}
