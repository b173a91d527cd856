suite: the configuration file
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [configmap.yaml, statefulset.yaml]
tests:
  - it: writes numbers, texts and lists as TOML
    template: configmap.yaml
    set:
      kafka.bootstrapServers: ["kafka-0:9092", "kafka-1:9092"]
      config.limits: {sessions_per_node: 300, body_bytes: 32MiB}
      kafka.consumer: {"fetch.wait.max.ms": 50}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'bootstrap_servers = \["kafka-0:9092", "kafka-1:9092"\]'}
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'sessions_per_node = 300\n'}
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'body_bytes = "32MiB"'}
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '\[kafka\.consumer\]\n"fetch\.wait\.max\.ms" = 50'}

  - it: tells the node the memory limit of its container
    template: configmap.yaml
    set: {resources.limits.memory: 1.5Gi}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'memory_bytes = 1610612736\n'}

  - it: writes large numbers without an exponent
    template: configmap.yaml
    set:
      kafka.consumer: {"fetch.max.bytes": 52428800}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"fetch\.max\.bytes" = 52428800'}

  - it: listens on the given address and port
    template: configmap.yaml
    set: {bindAddress: "::", ports.client: 8081}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'bind = \["\[::\]:8081"\]'}
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'bind = "\[::\]:9091"'}

  - it: takes the credentials for the schema registry from Secrets
    set:
      schemaRegistry: {url: ["https://a:8081", "https://b:8081"], basicSecret: user, caSecret: ca}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'url = \["https://a:8081", "https://b:8081"\]'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'ca_file = "/etc/sluice/schema-registry-ca/ca\.crt"'}
        template: configmap.yaml
      - contains:
          path: spec.template.spec.containers[0].env
          content:
            name: SLUICE_SCHEMA_REGISTRY__PASSWORD
            valueFrom: {secretKeyRef: {name: user, key: password}}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: schema-registry-ca
            secret: {secretName: ca, defaultMode: 288, items: [{key: ca.crt, path: ca.crt}]}
        template: statefulset.yaml

  - it: uses TLS and SASL for Kafka, with credentials from Secrets
    set:
      kafka.sasl: {mechanism: SCRAM-SHA-512, existingSecret: kafka-user}
      kafka.tls: {enabled: true, caSecret: kafka-ca, clientSecret: kafka-client}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"security\.protocol" = "SASL_SSL"'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"sasl\.mechanisms" = "SCRAM-SHA-512"'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"ssl\.ca\.location" = "/etc/sluice/kafka-ca/ca\.crt"'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"ssl\.key\.location" = "/etc/sluice/kafka-client/tls\.key"'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'password_file"? = "/etc/sluice/kafka-sasl/password"'}
        template: configmap.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'username_file"? = "/etc/sluice/kafka-sasl/username"'}
        template: configmap.yaml
      - contains:
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: kafka-sasl, mountPath: /etc/sluice/kafka-sasl, readOnly: true}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: kafka-ca
            secret: {secretName: kafka-ca, defaultMode: 288, items: [{key: ca.crt, path: ca.crt}]}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: kafka-client, mountPath: /etc/sluice/kafka-client, readOnly: true}
        template: statefulset.yaml

  - it: takes the brokers as a string too
    template: configmap.yaml
    set: {kafka.bootstrapServers: "kafka-0:9092, kafka-1:9092"}
    asserts:
      - matchRegex: {path: 'data["sluice.toml"]', pattern: 'bootstrap_servers = \["kafka-0:9092", "kafka-1:9092"\]'}

  - it: uses the Secrets of Strimzi as they are
    set:
      kafka.sasl: {mechanism: SCRAM-SHA-512, existingSecret: orders-reader, username: orders-reader}
      kafka.tls:
        enabled: true
        caSecret: my-cluster-cluster-ca-cert
        clientSecret: orders-reader
        certKey: user.crt
        keyKey: user.key
    asserts:
      - contains:
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_KAFKA__PROPERTIES__SASL_USERNAME, value: orders-reader}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: kafka-sasl
            secret:
              secretName: orders-reader
              defaultMode: 0440
              items:
                - {key: password, path: password}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.volumes
          content:
            name: kafka-client
            secret:
              secretName: orders-reader
              defaultMode: 288
              items: [{key: user.crt, path: tls.crt}, {key: user.key, path: tls.key}]
        template: statefulset.yaml

  - it: sets no security properties by default
    template: configmap.yaml
    asserts:
      - notMatchRegex: {path: 'data["sluice.toml"]', pattern: 'security'}

  - it: takes any property from a Secret
    template: statefulset.yaml
    set:
      kafka.secretProperties:
        ssl.key.password: {name: kafka-key, key: pass}
    asserts:
      - contains:
          path: spec.template.spec.containers[0].env
          content:
            name: SLUICE_KAFKA__PROPERTIES__SSL_KEY_PASSWORD
            valueFrom: {secretKeyRef: {name: kafka-key, key: pass}}

  - it: allows URLs for push and mounts its secrets
    set: {push.existingSecret: hooks, config.push.allowed_urls: ["https://example.com/"]}
    asserts:
      - matchRegex:
          path: 'data["sluice.toml"]'
          pattern: '\[push\]\nallowed_urls = \["https://example.com/"\]\nsecrets_dir = "/etc/sluice/push"'
        template: configmap.yaml
      - contains:
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: push, mountPath: /etc/sluice/push, readOnly: true}
        template: statefulset.yaml
