apiVersion: v2
name: sluice
description: An HTTP proxy cluster in front of Apache Kafka
type: application
version: 0.7.0
appVersion: "0.7.0"
# The oldest version with the retention policy of a StatefulSet's volume claims.
kubeVersion: ">=1.27.0-0"
keywords: [kafka, http, proxy, rest]
maintainers:
  - name: The Sluice authors
