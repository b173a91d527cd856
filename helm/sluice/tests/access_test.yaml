suite: access control
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [access.yaml, configmap.yaml, statefulset.yaml, servicemonitor.yaml, podmonitor.yaml]
tests:
  - it: lists the names of the release if it is open
    set:
      ingress: {enabled: true, hosts: [kafka.example]}
      config.http.allowed_hosts: [other.example]
    asserts:
      - hasDocuments: {count: 0}
        template: access.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '\[access\]\nopen = true'}
        template: configmap.yaml
      - matchRegex:
          path: 'data["sluice.toml"]'
          pattern: 'allowed_hosts = \["proxy-sluice", "proxy-sluice.shop", "proxy-sluice.shop.svc", "proxy-sluice.shop.svc.cluster.local", "kafka.example", "other.example"\]'
        template: configmap.yaml

  - it: accepts every name with rules alone
    set: {access: {open: false, existingSecret: rules}}
    asserts:
      - notMatchRegex: {path: 'data["sluice.toml"]', pattern: 'allowed_hosts|open = '}
        template: configmap.yaml

  - it: lets clients log in as their Kafka users, and protects the admin port as without rules
    template: configmap.yaml
    set:
      access: {open: false, kafka_logins: true}
      kafka.sasl: {mechanism: SCRAM-SHA-512, existingSecret: sluice-user}
      tls.client.secret: sluice-tls
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '\[access\]\nkafka_logins = true\n'}
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '\[admin\]\nallowed_hosts = '}

  - it: takes the rules from the values
    set:
      access.rules: |
        [role.billing]
        read = ["orders"]
    asserts:
      - equal: {path: 'data["access.toml"]', value: "[role.billing]\nread = [\"orders\"]\n"}
        template: access.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '\[access\]\nfile = "/etc/sluice/access/access\.toml"'}
        template: configmap.yaml
      - contains: &mount
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: access, mountPath: /etc/sluice/access, readOnly: true}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: access
            configMap: {name: proxy-sluice-access, items: [{key: access.toml, path: access.toml}]}
        template: statefulset.yaml

  - it: takes the rules from a Secret
    set: {access: {existingSecret: rules, key: sluice}}
    asserts:
      - hasDocuments: {count: 0}
        template: access.yaml
      - contains: *mount
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: access
            secret: {secretName: rules, defaultMode: 288, items: [{key: sluice, path: access.toml}]}
        template: statefulset.yaml

  - it: takes the rules from a ConfigMap
    set: {access.existingConfigMap: rules}
    asserts:
      - contains:
          path: spec.template.spec.volumes
          content:
            name: access
            configMap: {name: rules, items: [{key: access.toml, path: access.toml}]}
        template: statefulset.yaml

  - it: mounts the Secret for Kafka users and webhooks before it exists
    template: statefulset.yaml
    set: {access.existingSecret: rules}
    asserts:
      - contains:
          path: spec.template.spec.volumes
          content: {name: credentials, secret: {secretName: proxy-sluice-credentials, defaultMode: 288, optional: true}}
      - contains:
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: credentials, mountPath: /etc/sluice/credentials, readOnly: true}

  - it: mounts the given Secret for Kafka users and webhooks
    template: statefulset.yaml
    set: {access: {existingSecret: rules, credentialsSecret: teams}}
    asserts:
      - contains:
          path: spec.template.spec.volumes
          content: {name: credentials, secret: {secretName: teams, defaultMode: 288, optional: true}}

  - it: mounts the token of the nodes if the access file needs it
    template: statefulset.yaml
    set: {access: {existingSecret: rules, serviceAccountToken: true}}
    asserts:
      - equal: {path: spec.template.spec.automountServiceAccountToken, value: true}

  - it: gives Prometheus an API key
    set:
      monitoring.apiKey.existingSecret: prometheus
      monitoring.serviceMonitor.enabled: true
    template: servicemonitor.yaml
    asserts:
      - equal:
          path: spec.endpoints[0].authorization
          value: {credentials: {name: prometheus, key: key}}

  - it: gives Prometheus an API key for the pods too
    set:
      monitoring.apiKey: {existingSecret: prometheus, secretKey: sluice}
      monitoring.podMonitor.enabled: true
    template: podmonitor.yaml
    asserts:
      - equal:
          path: spec.podMetricsEndpoints[0].authorization
          value: {credentials: {name: prometheus, key: sluice}}
