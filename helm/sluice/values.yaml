# All values of the chart, with their defaults. values.schema.json refuses unknown values.
# If this chart is a dependency of yours, it also accepts `enabled`, for `condition: sluice.enabled`.

# The number of nodes. Three nodes survive the loss of one, five the loss of two. A single node
# survives no loss, but its sessions survive its restarts. An even number survives no more losses than
# the odd number below it. A change does not restart the nodes that stay. Helm 3 overwrites a number
# that `kubectl scale` has set. With Helm 4, the chart refuses an upgrade that would change it.
replicas: 3

image:
  repository: sluice
  # Default: the chart's appVersion.
  tag: ""
  # Overrides the tag: sha256:…
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The names of the chart's objects, at most 40 characters. Set them only at the installation: if an
# upgrade changes the name, it creates new nodes, without the sessions of the old ones.
nameOverride: ""
fullnameOverride: ""
# Labels for all objects and pods, but not for volume claims. A change restarts the nodes.
commonLabels: {}

kafka:
  # Required: addresses of brokers, such as ["kafka-0.kafka:9092"] or "kafka-0.kafka:9092,kafka-1.kafka:9092".
  bootstrapServers: []
  # cooperative-sticky (the default), range or roundrobin. Native members of the same groups must use
  # the same strategy.
  assignmentStrategy: ""
  # librdkafka properties: for all clients, for consumers only, for producers only. No secrets here.
  # `client.rack` is by default the zone of the pod, if Kubernetes provides it: see docs/operate/kafka.md.
  properties: {}
  consumer: {}
  producer: {}
  # librdkafka properties with values from Secrets:
  # {"ssl.key.password": {name: my-secret, key: password}}.
  secretProperties: {}
  sasl:
    # PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. Empty: no SASL. For OAUTHBEARER use `properties` and
    # `secretProperties`: docs/operate/kafka.md has an example.
    mechanism: ""
    # An existing Secret with user name and password. Its changes apply without a restart, like those
    # of the Secrets in `tls`.
    existingSecret: ""
    # The user name, if the Secret has only the password, as the Secret of a Strimzi KafkaUser.
    username: ""
    usernameKey: username
    passwordKey: password
  tls:
    enabled: false
    # A Secret with the CA certificates for the brokers. Empty: the CA certificates of the image.
    caSecret: ""
    caKey: ca.crt
    # A Secret with the client certificate for the brokers. Empty: none. The keys are those of the type
    # kubernetes.io/tls. The Secret of a Strimzi KafkaUser has user.crt and user.key.
    clientSecret: ""
    certKey: tls.crt
    keyKey: tls.key

schemaRegistry:
  # One or more URLs of the schema registry, such as ["https://registry:8081"]. Empty: schemas are
  # not available.
  url: []
  # An existing Secret, either with user name and password or with a token. Do not set both.
  basicSecret: ""
  usernameKey: username
  passwordKey: password
  tokenSecret: ""
  tokenKey: token
  # A Secret with the CA certificates for the registry. Empty: the CA certificates of the image.
  caSecret: ""
  caKey: ca.crt

cluster:
  # The name of the cluster, the same on all its nodes. Default: NAMESPACE.RELEASE. It can be changed only
  # while no node runs.
  id: ""
  # An existing Secret with the secret by which nodes recognise each other: one line, or two lines
  # while a new secret replaces the old one. Default: the chart creates a Secret at the first
  # installation. Upgrades, `helm rollback` and `helm uninstall` keep it. Set this value if a tool
  # renders the chart without access to the cluster (GitOps): each rendering would create a new secret.
  existingSecret: ""
  secretKey: secret
  # How many nodes, beginning with number 0, are listed in `cluster.peers`. These nodes form the
  # cluster, and new nodes find the cluster through them. Default: `replicas`. A change restarts no
  # node.
  contacts: null
  # The DNS domain of the Kubernetes cluster.
  domain: cluster.local

# Access control: who may read and write what (docs/operate/security.md). You must set `kafka_logins`, or an
# access file in one of `rules`, `existingSecret` and `existingConfigMap`, or both; or else `open`. A change of
# the rules restarts no node: Kubernetes updates the file in the pods within about a minute.
access:
  # Lets clients log in as their Kafka users, so that Kafka's ACLs decide. It needs `kafka.sasl`, and one of
  # `tls.client`, a proxy in `config.http.trusted_proxies` that ends TLS, and `config.http.encrypted_networks`.
  kafka_logins: false
  # Without an access file: lets every pod, and everybody behind an Ingress or LoadBalancer, read and write
  # all that Sluice can. The nodes accept the names of the Service, `ingress.hosts`, `httpRoute.hostnames` and
  # `config.http.allowed_hosts`. The console also needs `config.admin.open`.
  open: false
  # The text of the access file. It contains hashes of API keys, but never the keys.
  rules: ""
  # An existing Secret or ConfigMap with the access file.
  existingSecret: ""
  existingConfigMap: ""
  key: access.toml
  # One Secret with the files that the access file names: the passwords and certificates of Kafka users, and the
  # secrets of webhooks. Its key `billing` is the file /etc/sluice/credentials/billing. You can create it and add
  # keys later, which restarts no node. Default: the name of the StatefulSet, followed by -credentials.
  credentialsSecret: ""
  # Whether the pods get the token of their own service account. They need it if the access file accepts
  # the tokens of this Kubernetes cluster with a `token_file`. A change restarts the nodes.
  serviceAccountToken: false

# Queues that deliver to a URL. They also need `config.push.allowed_urls`.
push:
  # An existing Secret with a key NAME.toml for each secret, and the files that these name. Its changes restart no node.
  existingSecret: ""

# TLS on the ports of the nodes. `secret` names an existing Secret of the type kubernetes.io/tls, as
# cert-manager creates it. Without it, the port has no TLS. Renewed certificates restart no node.
tls:
  client:
    secret: ""
    # Whether clients can or must show a certificate: optional or required. Empty: they are not asked.
    clientCertificates: ""
    # A Secret with the CA certificates of the clients in ca.crt. Default: `secret`.
    caSecret: ""
  admin:
    secret: ""
    clientCertificates: ""
    caSecret: ""
  # Between the nodes. The certificate needs the usages "server auth" and "client auth".
  # Each certificate of the CA in ca.crt is accepted as a node, so use a CA for this cluster alone.
  internal:
    secret: ""
    # While a running cluster changes to TLS: first accept, then connect, then empty. Each step is an
    # upgrade. An upgrade that skips a step is refused.
    migration: ""

# Sections and keys of the configuration file, as in docs/reference/configuration.md, except those that the chart
# sets itself.
config:
  http: {}
  admin: {}
  # {file: stdout} turns on the audit log: who did what, and whether it was allowed.
  audit: {}
  cluster: {}
  schema_registry: {}
  limits: {}
  drain:
    # The termination grace period of the pods is calculated from `timeout`.
    timeout: 25s
    linger: 10s
  metrics: {}

log:
  # A log level, or a filter by module. Empty: the default, info.
  filter: ""
  format: json

# The address on which the nodes listen: 0.0.0.0, or :: if pods have only IPv6 addresses.
bindAddress: 0.0.0.0
ports:
  client: 8080
  admin: 9091
  internal: 7070

persistence:
  # Kubernetes cannot change size, class and access modes of an existing StatefulSet. See "Enlarge the
  # volumes" in docs/operate/repair.md.
  size: 1Gi
  # Empty: the default storage class of the Kubernetes cluster.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  # Whether volumes are kept when the release is deleted, and when the number of nodes is lowered.
  retention:
    whenDeleted: Retain
    whenScaled: Retain

# The memory limit is the default of config.limits.memory_bytes, from which all budgets of a node follow.
# See docs/operate/sizing.md.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# How many seconds Kubernetes waits before it sends SIGTERM to a pod that it stops. In this time the
# Services remove the pod. Needs Kubernetes 1.30; older versions do not wait.
preStopSeconds: 5
# Default: preStopSeconds + drain.timeout + 5 s.
terminationGracePeriodSeconds: null
# How long a new pod must be ready before the next pod is replaced. In this time its node becomes a
# voter.
minReadySeconds: 10

probes:
  startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
  liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  readiness: {periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 2}

service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  # Default: 80, or 443 with tls.client.
  port: null
  # The following values are the fields of a Service with the same names. Empty: the default of Kubernetes.
  internalTrafficPolicy: ""
  trafficDistribution: ""
  # With NodePort or LoadBalancer. The policy Local keeps the addresses of the clients.
  nodePort: null
  externalTrafficPolicy: ""
  # With LoadBalancer. The ranges are the networks that may connect, such as [10.0.0.0/8].
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  labels: {}
  annotations: {}

# Streams must not be buffered or compressed. ingress-nginx obeys the header X-Accel-Buffering that the
# nodes send, and haproxy needs `option http-no-delay`. Elsewhere, turn off the buffering of responses.
# Put the network of the controller's pods into config.http.trusted_proxies. The nodes then use its
# headers for the addresses of clients, and for the path prefix of URLs in responses, such as `base_uri`.
ingress:
  enabled: false
  className: ""
  hosts: []
  # The nodes serve their API at /. To offer it below a prefix, the controller must remove the prefix
  # and send it in X-Forwarded-Prefix. For ingress-nginx:
  #   path: /kafka(/|$)(.*)
  #   pathType: ImplementationSpecific
  #   annotations:
  #     nginx.ingress.kubernetes.io/rewrite-target: /$2
  #     nginx.ingress.kubernetes.io/x-forwarded-prefix: /kafka
  path: /
  pathType: Prefix
  tls: []
  # POST /consume may wait for 300 s, and returns at most 15 s later.
  timeoutSeconds: 320
  labels: {}
  annotations: {}

# With tls.client, the Gateway needs a BackendTLSPolicy too. As for an Ingress, set config.http.trusted_proxies.
httpRoute:
  enabled: false
  parentRefs: []
  hostnames: []
  # To offer the API below a prefix, remove the prefix and send it in X-Forwarded-Prefix:
  #   path: /kafka
  #   filters:
  #     - type: URLRewrite
  #       urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
  #     - type: RequestHeaderModifier
  #       requestHeaderModifier: {set: [{name: X-Forwarded-Prefix, value: /kafka}]}
  path: /
  filters: []
  # See ingress.timeoutSeconds. It also ends each stream after this time, and the client resumes.
  timeoutSeconds: 320
  labels: {}
  annotations: {}

networkPolicy:
  enabled: true
  # Who may connect to the client port: a list of NetworkPolicyPeer objects. Empty: everyone.
  clients: []
  # Who may connect to the admin port. Empty: nobody.
  monitoring:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  # Further ingress rules, for example for a service mesh: see docs/operate/install.md.
  ingress: []
  # A list of egress rules. Empty: everything is allowed. DNS and connections between the nodes are
  # always allowed. Add a rule for Kafka yourself.
  egress: []

podDisruptionBudget:
  # At most one ready node may be evicted at a time. Nodes that are not ready may always be evicted.
  enabled: true

serviceAccount:
  create: true
  name: ""
  annotations: {}

autoscaling:
  # Adds and removes nodes by CPU load. Each change moves sessions, and each node is a voter: keep the
  # numbers small.
  enabled: false
  minReplicas: 3
  maxReplicas: 5
  targetCPUUtilizationPercentage: 70
  # Further metrics, as in autoscaling/v2.
  metrics: []

monitoring:
  # With access control, Prometheus needs an API key. Its role needs admin = "metrics".
  apiKey:
    existingSecret: ""
    secretKey: key
  # With TLS on the admin port: how Prometheus checks the certificate, as `tlsConfig` of a ServiceMonitor.
  # Default: with the ca.crt in tls.admin.secret, and the name FULLNAME-internal.NAMESPACE.svc.
  tlsConfig: {}
  # Enable at most one of the two: they scrape the same port.
  serviceMonitor:
    enabled: false
    interval: 15s
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
    labels: {}
  podMonitor:
    enabled: false
    interval: 15s
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  dashboard:
    enabled: false
    # Grafana's sidecar finds the dashboard by these labels.
    labels:
      grafana_dashboard: "1"

# Default: nodes are spread over hosts and zones if possible.
topologySpreadConstraints: []
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
runtimeClassName: ""
schedulerName: ""

# Name resolution in the pods, for example for brokers whose names are not in the cluster's DNS. The nodes
# find each other by the names of their pods, so with the policy None, dnsConfig must still resolve those.
hostAliases: []
dnsPolicy: ""
dnsConfig: {}

podLabels: {}
podAnnotations: {}
# These two also apply to the pod of `helm test`. OpenShift assigns the ids itself, so there set
# podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# Variables, volumes and paths that the chart sets itself are refused here.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# Secrets and ConfigMaps with variables, such as [{secretRef: {name: my-secret}}].
extraEnvFrom: []
# Containers that run before each node, and beside it.
initContainers: []
extraContainers: []
