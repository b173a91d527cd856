suite: invalid values are refused
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [statefulset.yaml]
tests:
  - it: refuses an unknown value
    set: {replcas: 3}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'replcas' not allowed"}
  - it: refuses an unknown key of the configuration file
    set: {config.limits.sesions_per_node: 3}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'sesions_per_node' not allowed"}
  - it: refuses a key that the chart sets itself
    set: {config.cluster.data_dir: /tmp}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'data_dir' not allowed"}
  - it: refuses a release that does not say who may use it
    set: {access.open: false}
    asserts:
      - failedTemplate: {errorPattern: "decide who may use Sluice.*access.kafka_logins=true.*access.rules.*access.open=true"}
  - it: refuses Kafka's logins together with an open port
    set: {access.kafka_logins: true}
    asserts:
      - failedTemplate: {errorPattern: "access.kafka_logins and access.open exclude each other"}
  - it: refuses Kafka's logins without SASL
    set: {access: {open: false, kafka_logins: true}, tls.client.secret: sluice-tls}
    asserts:
      - failedTemplate: {errorPattern: "access.kafka_logins needs a Kafka listener with SASL"}
  - it: refuses Kafka's logins without TLS
    set: {access: {open: false, kafka_logins: true}, kafka.sasl: {mechanism: PLAIN, existingSecret: sluice-user}}
    asserts:
      - failedTemplate: {errorPattern: "access.kafka_logins needs TLS"}
  - it: refuses 0 nodes
    set: {replicas: 0}
    asserts:
      - failedTemplate: {errorPattern: "replicas.*got 0, want 1"}
  - it: refuses a route timeout shorter than the longest poll
    set: {httpRoute.timeoutSeconds: 60}
    asserts:
      - failedTemplate: {errorPattern: "got 60, want 316"}
  - it: refuses an Ingress timeout shorter than the longest poll
    set: {ingress.timeoutSeconds: 300}
    asserts:
      - failedTemplate: {errorPattern: "got 300, want 316"}
  - it: refuses an empty list of brokers
    set: {kafka.bootstrapServers: []}
    asserts:
      - failedTemplate: {errorPattern: "kafka.bootstrapServers is empty: name at least one broker"}
  - it: refuses a list of brokers set with `--set` to {}
    set: {kafka.bootstrapServers: [""]}
    asserts:
      - failedTemplate: {errorPattern: "kafka.bootstrapServers is empty: name at least one broker"}
  - it: refuses an empty string of brokers
    set: {kafka.bootstrapServers: ""}
    asserts:
      - failedTemplate: {errorPattern: "kafka.bootstrapServers is empty: name at least one broker"}
  - it: refuses a broker without a name
    set: {kafka.bootstrapServers: ["kafka:9092", ""]}
    asserts:
      - failedTemplate: {errorPattern: "kafka.bootstrapServers has an empty entry"}
  - it: refuses a broker without a port
    set: {kafka.bootstrapServers: [kafka]}
    asserts:
      - failedTemplate: {errorPattern: 'kafka.bootstrapServers is "kafka" and must be a host with its port'}
  - it: refuses a duration without a unit
    set: {config.drain.timeout: "25"}
    asserts:
      - failedTemplate: {errorPattern: 'config.drain.timeout is "25" and must be a duration with its unit'}
  - it: refuses a size without a unit
    set: {config.cluster.min_free_bytes: 64M}
    asserts:
      - failedTemplate: {errorPattern: 'config.cluster.min_free_bytes is "64M" and must be a size with its unit'}
  - it: refuses a death_after shorter than the lease
    set: {config.cluster.lease: 8s}
    asserts:
      - failedTemplate: {errorPattern: "config.cluster.death_after is 5s and must be longer than config.cluster.lease, 8s"}
  - it: refuses a linger longer than the drain timeout
    set: {config.drain.linger: 30s}
    asserts:
      - failedTemplate: {errorPattern: "config.drain.linger is 30s and must be shorter than config.drain.timeout, 25s"}
  - it: refuses a grace period shorter than the drain
    set: {terminationGracePeriodSeconds: 30}
    asserts:
      - failedTemplate: {errorPattern: "terminationGracePeriodSeconds is 30 and must be more than .*, 30: otherwise nodes are killed"}
  - it: refuses two access files
    set: {access: {rules: "[role.a]", existingSecret: rules}}
    asserts:
      - failedTemplate: {errorPattern: "access.rules, access.existingSecret and access.existingConfigMap exclude each other"}
  - it: refuses an API key in the values
    set: {access.rules: 'keys = ["sluice_0123456789012345678901234567890123456789012"]'}
    asserts:
      - failedTemplate: {errorPattern: "access.rules has an API key"}
  - it: refuses settings for TLS without a certificate
    set: {tls.client.clientCertificates: optional}
    asserts:
      - failedTemplate: {errorPattern: "tls.client.clientCertificates is set, but tls.client.secret is empty"}
  - it: refuses ports that the probes cannot use
    set:
      tls:
        client: {secret: a, clientCertificates: required}
        admin: {secret: a, clientCertificates: required}
    asserts:
      - failedTemplate: {errorPattern: "the probes of Kubernetes have no certificate"}
  - it: refuses more contacts than nodes
    set: {cluster.contacts: 5}
    asserts:
      - failedTemplate: {errorPattern: "cluster.contacts is 5, but only 3 nodes start"}
  - it: refuses maxReplicas below minReplicas
    set: {autoscaling: {enabled: true, minReplicas: 5, maxReplicas: 3}}
    asserts:
      - failedTemplate: {errorPattern: "autoscaling.maxReplicas is 3 and must not be less than"}
  - it: refuses the same port twice
    set: {ports.admin: 8080}
    asserts:
      - failedTemplate: {errorPattern: "must be three different ports"}
  - it: refuses a mechanism without a user
    set: {kafka.sasl.mechanism: PLAIN}
    asserts:
      - failedTemplate: {errorPattern: "kafka.sasl.existingSecret is empty"}
  - it: refuses both a user and a token for the schema registry
    set: {schemaRegistry: {url: ["http://a"], basicSecret: user, tokenSecret: token}}
    asserts:
      - failedTemplate: {errorPattern: "are both set"}
  - it: refuses a Secret without a schema registry
    set: {schemaRegistry.tokenSecret: token}
    asserts:
      - failedTemplate: {errorPattern: "schemaRegistry.url is empty"}
  - it: refuses certificates without TLS
    set: {kafka.tls.caSecret: ca}
    asserts:
      - failedTemplate: {errorPattern: "kafka.tls.enabled is false"}
  - it: refuses a password in a ConfigMap
    set: {kafka.properties: {"sasl.password": "1234"}}
    asserts:
      - failedTemplate: {errorPattern: "kafka.properties has sasl.password, which would be readable"}
  - it: refuses the login of a Java client
    set: {kafka.properties: {"sasl.jaas.config": 'org.apache.kafka.common.security.plain.PlainLoginModule required password="1234";'}}
    asserts:
      - failedTemplate: {errorPattern: "kafka.properties has sasl.jaas.config, which belongs to Java clients: set kafka.sasl instead"}
  - it: refuses both monitors
    set: {monitoring.serviceMonitor.enabled: true, monitoring.podMonitor.enabled: true}
    asserts:
      - failedTemplate: {errorPattern: "both enabled"}
  - it: refuses an Ingress without a host
    set: {ingress.enabled: true}
    asserts:
      - failedTemplate: {errorPattern: "ingress.hosts is empty"}
  - it: refuses a route without a Gateway
    set: {httpRoute.enabled: true}
    asserts:
      - failedTemplate: {errorPattern: "httpRoute.parentRefs is empty"}
  - it: refuses a name with upper case and underscores
    set: {nameOverride: My_App}
    asserts:
      - failedTemplate: {errorPattern: 'nameOverride is "My_App" and must be lower case letters, digits and hyphens'}
  - it: refuses a name that begins with a hyphen
    set: {nameOverride: -x}
    asserts:
      - failedTemplate: {errorPattern: 'nameOverride is "-x" and must be .*, and not begin or end with a hyphen'}
  - it: refuses a release that begins with a digit
    release: {name: 1abc}
    asserts:
      - failedTemplate: {errorPattern: 'the release name "1abc" gives the Services the name "1abc-sluice", .* begin with a letter'}
  - it: refuses a lease shorter than an election
    set: {config.cluster.lease: 1s}
    asserts:
      - failedTemplate: {errorPattern: 'config.cluster.lease is "1s" and must be from 2881ms to 365days'}
  - it: refuses a duration that is too long
    set: {config.http.keep_alive: 2h}
    asserts:
      - failedTemplate: {errorPattern: 'config.http.keep_alive is "2h" and must be from 1s to 1h'}
  - it: refuses a duration that is too short
    set: {config.drain.timeout: 999ms, config.drain.linger: 0s}
    asserts:
      - failedTemplate: {errorPattern: 'config.drain.timeout is "999ms" and must be from 1s to 10min'}
  - it: refuses an empty duration
    set: {config.http.keep_alive: ""}
    asserts:
      - failedTemplate: {errorPattern: 'keep_alive.*minLength: got 0, want 1'}
  - it: refuses a removed section
    set: {config.schema_registry: null}
    asserts:
      - failedTemplate: {errorPattern: "missing property 'schema_registry'"}
  - it: refuses a size that is too small
    set: {config.limits.body_bytes: 1000}
    asserts:
      - failedTemplate: {errorPattern: 'config.limits.body_bytes is 1000 and must be from 1KiB to 1GiB'}
  - it: refuses a size that is too large
    set: {config.limits.record_bytes: 1GiB}
    asserts:
      - failedTemplate: {errorPattern: 'config.limits.record_bytes is "1GiB" and must be from 1KiB to 512MiB'}
  - it: refuses too many groups with their own metrics
    set: {config.metrics.max_groups: 100001}
    asserts:
      - failedTemplate: {errorPattern: 'max_groups.*want 100,000'}
  - it: refuses a property of sessions that Sluice sets
    set: {kafka.consumer: {group.id: x}}
    asserts:
      - failedTemplate: {errorPattern: "kafka.consumer has group.id, which may not be set: it is set by the session's group_id"}
  - it: refuses a property of producers that Sluice sets
    set: {kafka.producer: {acks: 1}}
    asserts:
      - failedTemplate: {errorPattern: 'kafka.producer has acks, which may not be set: it must stay all'}
  - it: refuses properties of consumers and producers in the common section
    set: {kafka.properties: {acks: 1, client.id: x}}
    asserts:
      - failedTemplate: {errorPattern: 'kafka.properties has acks, which .*\n- kafka.properties has client.id, which'}
  - it: refuses a property that Sluice sets from a Secret
    set: {kafka.secretProperties: {group.id: {name: a, key: b}}}
    asserts:
      - failedTemplate: {errorPattern: 'kafka.secretProperties has group.id, which may not be set'}
  - it: refuses an invalid port of a broker
    set: {kafka.bootstrapServers: ["kafka:70000"]}
    asserts:
      - failedTemplate: {errorPattern: 'kafka.bootstrapServers is "kafka:70000" and must be a host with its port'}
  - it: refuses a schema registry without a host
    set: {schemaRegistry.url: ["http://:8081"]}
    asserts:
      - failedTemplate: {errorPattern: 'schemaRegistry.url.* does not match pattern'}
  - it: refuses a volume of size 0
    set: {persistence.size: 0Gi}
    asserts:
      - failedTemplate: {errorPattern: 'persistence.size is 0Gi and must be more than config.cluster.min_free_bytes, 64MiB'}
  - it: refuses a volume smaller than the reserve
    set: {persistence.size: 1.5Gi, config.cluster.min_free_bytes: 2147483648}
    asserts:
      - failedTemplate: {errorPattern: 'persistence.size is 1.5Gi and must be more than config.cluster.min_free_bytes, 2147483648'}
  - it: refuses a tag with a space
    set: {image.tag: a b}
    asserts:
      - failedTemplate: {errorPattern: 'image.tag is "a b" and must be 1 to 128 characters of'}
  - it: refuses a repository with a tag
    set: {image.repository: "registry.example:5000/sluice:1"}
    asserts:
      - failedTemplate: {errorPattern: 'image.repository is .* and must be the name of an image without its tag'}
  - it: refuses an invalid name of a Secret
    set: {cluster.existingSecret: My_Secret}
    asserts:
      - failedTemplate: {errorPattern: 'cluster.existingSecret is "My_Secret" and must be a valid Kubernetes name'}
  - it: refuses a URL as the host of an Ingress
    set: {ingress: {enabled: true, hosts: ["http://a/b"]}}
    asserts:
      - failedTemplate: {errorPattern: 'ingress.hosts is "http://a/b" and must be only a host name'}
  - it: refuses an address as the host of a route
    set: {httpRoute.hostnames: ["10.0.0.1"]}
    asserts:
      - failedTemplate: {errorPattern: 'httpRoute.hostnames is "10.0.0.1" and must be only a host name'}
  - it: refuses a label of pods that the chart sets
    set: {podLabels: {app.kubernetes.io/name: x}}
    asserts:
      - failedTemplate: {errorPattern: 'podLabels has app.kubernetes.io/name, which the chart sets itself'}
  - it: refuses a common label that the chart sets
    set: {commonLabels: {app.kubernetes.io/component: x}}
    asserts:
      - failedTemplate: {errorPattern: 'commonLabels has app.kubernetes.io/component, which the chart sets itself'}
  - it: refuses a second container with the name of the node's
    set: {initContainers: [{name: sluice, image: busybox}]}
    asserts:
      - failedTemplate: {errorPattern: 'adds the container sluice, which already exists'}
  - it: refuses source ranges without a load balancer
    set: {service.loadBalancerSourceRanges: [10.0.0.0/8]}
    asserts:
      - failedTemplate: {errorPattern: 'loadBalancerSourceRanges needs service.type LoadBalancer'}
  - it: refuses the class of a load balancer without one
    set: {service: {type: NodePort, loadBalancerClass: example.com/internal}}
    asserts:
      - failedTemplate: {errorPattern: 'service.loadBalancerClass needs service.type LoadBalancer'}
  - it: refuses settings for external traffic in a Service that has none
    set: {service: {nodePort: 30080, externalTrafficPolicy: Local}}
    asserts:
      - failedTemplate: {errorPattern: 'service.nodePort needs service.type NodePort or LoadBalancer'}
      - failedTemplate: {errorPattern: 'service.externalTrafficPolicy needs service.type NodePort or LoadBalancer'}
  - it: refuses a label by which the ServiceMonitor would select the Service for clients
    set: {service.labels: {app.kubernetes.io/component: internal}}
    asserts:
      - failedTemplate: {errorPattern: 'service.labels has app.kubernetes.io/component, which the chart sets itself'}
  - it: refuses pods without a name server
    set: {dnsPolicy: None}
    asserts:
      - failedTemplate: {errorPattern: 'dnsPolicy is None and dnsConfig.nameservers is empty'}
  - it: refuses to be disabled without a condition
    set: {enabled: false}
    asserts:
      - failedTemplate: {errorPattern: 'enabled is false, which has no effect by itself'}
  - it: refuses an annotation of pods that the chart sets
    set: {podAnnotations: {checksum/config: x}}
    asserts:
      - failedTemplate: {errorPattern: 'podAnnotations has checksum/config, which the chart sets itself'}
  - it: refuses a label of monitoring that the chart sets
    set: {monitoring.serviceMonitor.labels: {helm.sh/chart: x}}
    asserts:
      - failedTemplate: {errorPattern: 'monitoring.serviceMonitor.labels has helm.sh/chart, which the chart sets itself'}
  - it: refuses a label with a space
    set: {podLabels: {a: b c}}
    asserts:
      - failedTemplate: {errorPattern: 'podLabels.* does not match pattern'}
  - it: refuses a misspelt peer in networkPolicy.clients
    set: {networkPolicy.clients: [{podSelector: {matchLabel: {a: b}}}]}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'matchLabel' not allowed"}
  - it: refuses a misspelt peer in networkPolicy.monitoring
    set: {networkPolicy.monitoring: [{nameSpaceSelector: {}}]}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'nameSpaceSelector' not allowed"}
  - it: refuses a misspelt egress rule
    set: {networkPolicy.egress: [{from: []}]}
    asserts:
      - failedTemplate: {errorPattern: "additional properties 'from' not allowed"}
  - it: refuses an empty peer
    set: {networkPolicy.clients: [{}]}
    asserts:
      - failedTemplate: {errorPattern: 'minProperties: got 0, want 1'}
  - it: refuses an invalid log level
    set: {log.filter: inof}
    asserts:
      - failedTemplate: {errorPattern: 'log.filter is "inof" and must be a level \(error, warn, info'}
  - it: refuses an invalid log level of a module
    set: {log.filter: "sluice_actors=debgu,info"}
    asserts:
      - failedTemplate: {errorPattern: 'log.filter is .* and must be a level'}
  - it: refuses an invalid Prometheus interval
    set: {monitoring.podMonitor.interval: 1min}
    asserts:
      - failedTemplate: {errorPattern: 'monitoring.podMonitor.interval is "1min" and must be a Prometheus duration'}
  - it: reports an invalid duration only once
    set: {config.drain.timeout: foo, config.cluster.death_after: bar, terminationGracePeriodSeconds: 1}
    asserts:
      - failedTemplate: {errorPattern: 'cannot be used:\n- config.cluster.death_after is "bar" and must be a duration[^\n]*\n- config.drain.timeout is "foo" and must be a duration[^\n]*\n$'}
  - it: refuses less memory than a node needs
    set: {resources.limits.memory: 256Mi}
    asserts:
      - failedTemplate: {errorPattern: 'resources.limits.memory is 256Mi and must be at least 512Mi'}

  - it: accepts the limits of the allowed ranges
    set:
      nameOverride: 2x
      image: {repository: "REGISTRY:5000/team/sluice", tag: 1.0.0_rc.1-a}
      persistence.size: 0.5Gi
      ingress: {enabled: true, hosts: ["*.sluice.example", localhost]}
      kafka:
        bootstrapServers: ["[fd00::1]:65535"]
        consumer: {acks: 1}
      config:
        http: {keep_alive: 1h, header_timeout: 5min}
        cluster: {lease: 2881ms, death_after: 2882ms, forget_after: 365days}
        limits: {body_bytes: 1024, record_bytes: 512MiB}
        drain: {timeout: 10min, linger: 0s}
      log.filter: "[request{id=1}]=trace,off"
      podLabels: {team/name: ""}
      networkPolicy:
        clients: [{podSelector: {}, namespaceSelector: {matchExpressions: [{key: a, operator: Exists}]}}]
        egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}], ports: [{port: 9092, endPort: 9094}]}]
    asserts:
      - notFailedTemplate: {}
  - it: accepts the filter DEBUG
    set: {log.filter: "DEBUG"}
    asserts:
      - notFailedTemplate: {}
  - it: accepts the filter sluice_actors=debug
    set: {log.filter: "sluice_actors=debug"}
    asserts:
      - notFailedTemplate: {}
  - it: accepts the filter sluice=debug,info
    set: {log.filter: "sluice=debug,info"}
    asserts:
      - notFailedTemplate: {}
  - it: accepts the filter info,sluice_actors
    set: {log.filter: "info,sluice_actors"}
    asserts:
      - notFailedTemplate: {}
  - it: refuses variables, volumes and paths that the chart sets
    set:
      extraEnv: [{name: POD_NAME, value: a}, {name: A, value: b}]
      extraVolumes: [{name: data, emptyDir: {}}, {name: config, emptyDir: {}}]
      extraVolumeMounts: [{name: data, mountPath: /var/lib/sluice}]
    asserts:
      - failedTemplate: {errorPattern: "extraEnv adds the variable POD_NAME, which already exists"}
      - failedTemplate: {errorPattern: "extraVolumes adds the volume data, which already exists"}
      - failedTemplate: {errorPattern: "extraVolumes adds the volume config, which already exists"}
      - failedTemplate: {errorPattern: "extraVolumeMounts adds the path /var/lib/sluice, which already exists"}
  - it: refuses variables that override the configuration file
    set: {extraEnv: [{name: SLUICE_CLUSTER__PEERS, value: "a:1"}]}
    asserts:
      - failedTemplate: {errorPattern: "extraEnv adds the variable SLUICE_CLUSTER__PEERS, which overrides .*: use replicas and cluster.contacts"}
