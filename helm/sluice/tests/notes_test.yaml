suite: notes after an installation
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [NOTES.txt]
tests:
  - it: lists the next steps
    asserts:
      - matchRegexRaw: {pattern: 'Sluice \S+ is installed as proxy-sluice, with 3 node\(s\), for Kafka at kafka-0\.kafka:9092\.'}
      - matchRegexRaw: {pattern: 'kubectl --namespace shop rollout status statefulset/proxy-sluice'}
      - matchRegexRaw: {pattern: 'helm --namespace shop test proxy'}
      - matchRegexRaw: {pattern: 'http://localhost:9091/console[^$]*port-forward pod/proxy-sluice-0 9091:9091'}
      - notMatchRegexRaw: {pattern: 'Fewer than three|An even number|a cluster of one'}
      - matchRegexRaw: {pattern: 'There is no access control'}
  - it: says that clients need a credential
    set: {access.existingSecret: rules}
    asserts:
      - matchRegexRaw: {pattern: 'They need a credential'}
      - notMatchRegexRaw: {pattern: 'There is no access control|Prometheus has no API key'}
  - it: warns if Prometheus has no API key
    set: {access.existingSecret: rules, monitoring.podMonitor.enabled: true}
    asserts:
      - matchRegexRaw: {pattern: 'Prometheus has no API key'}
  - it: warns of one node
    set: {replicas: 1}
    asserts:
      - matchRegexRaw: {pattern: 'Fewer than three nodes'}
      - matchRegexRaw: {pattern: 'begins as a cluster of one node'}
  - it: warns of an even number
    set: {replicas: 4}
    asserts:
      - matchRegexRaw: {pattern: 'An even number of nodes'}
  - it: names the port for TLS
    set: {tls.client.secret: client-tls}
    asserts:
      - matchRegexRaw: {pattern: 'service/proxy-sluice 8080:443'}
      - matchRegexRaw: {pattern: 'connect to https://proxy-sluice\.shop:443'}
