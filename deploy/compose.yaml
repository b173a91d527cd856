# Three nodes behind a load balancer, with Kafka, Prometheus and Grafana, to try out a cluster:
#
#   docker compose --file deploy/compose.yaml up --build
#
#   http://localhost:8080/docs   the API, through the load balancer
#   http://localhost:9091        the console, at the first node (the others: 9191 and 9291)
#   http://localhost:3000        Grafana with the dashboard
#   http://localhost:9090        Prometheus with the alerts
#
# There is no access control, so the ports are published on this machine only.
name: sluice

x-node: &node
  image: sluice:dev
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  depends_on:
    topics:
      condition: service_completed_successfully
  environment: &environment
    SLUICE_KAFKA__BOOTSTRAP_SERVERS: kafka:9092
    # Before you publish a port to other machines, replace this by SLUICE_ACCESS__FILE or by
    # SLUICE_ACCESS__KAFKA_LOGINS. The latter needs a Kafka with SASL, TLS at the balancer, and your own
    # SLUICE_CLUSTER_SECRET of at least 16 bytes.
    SLUICE_ACCESS__OPEN: "true"
    # The name under which other containers reach the API.
    SLUICE_HTTP__ALLOWED_HOSTS: balancer
    # The balancer has an address in one of the private ranges.
    SLUICE_HTTP__TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
    SLUICE_ADMIN__BIND: 0.0.0.0:9091
    # The names under which Prometheus scrapes the nodes.
    SLUICE_ADMIN__ALLOWED_HOSTS: sluice-0,sluice-1,sluice-2
    # Opens the console, and lets it show and write records.
    SLUICE_ADMIN__ANYONE_USES_RECORDS: "true"
    SLUICE_CLUSTER__BIND: 0.0.0.0:7070
    SLUICE_CLUSTER__PEERS: sluice-0:7070,sluice-1:7070,sluice-2:7070
    SLUICE_CLUSTER__DATA_DIR: /var/lib/sluice
    # Only for tests: no other containers use the network of this file.
    SLUICE_CLUSTER__SECRET: ${SLUICE_CLUSTER_SECRET:-known-to-all}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  # drain.timeout plus 5 s.
  stop_grace_period: 30s
  expose: ["8080", "9091", "7070"]

services:
  sluice-0:
    <<: *node
    environment:
      <<: *environment
      SLUICE_CLUSTER__NODE_NAME: sluice-0
    ports: ["127.0.0.1:9091:9091"]
    volumes: [sluice-0:/var/lib/sluice]
  sluice-1:
    <<: *node
    environment:
      <<: *environment
      SLUICE_CLUSTER__NODE_NAME: sluice-1
    ports: ["127.0.0.1:9191:9091"]
    volumes: [sluice-1:/var/lib/sluice]
  sluice-2:
    <<: *node
    environment:
      <<: *environment
      SLUICE_CLUSTER__NODE_NAME: sluice-2
    ports: ["127.0.0.1:9291:9091"]
    volumes: [sluice-2:/var/lib/sluice]

  balancer:
    image: haproxy:3.2.4
    restart: unless-stopped
    depends_on: [sluice-0, sluice-1, sluice-2]
    ports: ["127.0.0.1:8080:8080"]
    volumes: [./balancers/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro]

  kafka:
    image: apache/kafka:4.4.0
    restart: unless-stopped
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-broker-api-versions.sh, --bootstrap-server, "localhost:9092"]
      interval: 5s
      timeout: 10s
      retries: 24

  # Creates the topics for the API examples in docs/start, and exits.
  topics:
    image: apache/kafka:4.4.0
    depends_on:
      kafka:
        condition: service_healthy
    entrypoint: [bash, -euc]
    command:
      - |
        for topic in orders:3 events:2; do
          /opt/kafka/bin/kafka-topics.sh --bootstrap-server kafka:9092 --create --if-not-exists \
            --topic "$${topic%:*}" --partitions "$${topic#*:}"
        done

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/alerts.yaml:/etc/prometheus/alerts.yaml:ro

  grafana:
    image: grafana/grafana:12.1.1
    restart: unless-stopped
    depends_on: [prometheus]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Read access without a login, for everyone on this machine.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/sluice.json
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/sluice.json:/var/lib/grafana/dashboards/sluice.json:ro

volumes:
  sluice-0:
  sluice-1:
  sluice-2:
