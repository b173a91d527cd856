# The minimum that a release needs.
kafka:
  bootstrapServers: ["kafka-0.kafka:9092"]
access:
  open: true
