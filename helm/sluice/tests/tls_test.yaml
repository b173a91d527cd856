suite: TLS on the ports of the nodes
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [configmap.yaml, statefulset.yaml, service.yaml, servicemonitor.yaml, ingress.yaml, httproute.yaml, tests/smoke.yaml]
tests:
  - it: uses the Secrets of cert-manager as they are
    set:
      tls: {client: {secret: client-tls}, admin: {secret: admin-tls}, internal: {secret: node-tls}}
    asserts:
      - matchRegex:
          path: 'data["sluice.toml"]'
          pattern: 'tls = \{ ?cert_file = "/etc/sluice/tls/client/tls\.crt", key_file = "/etc/sluice/tls/client/tls\.key" ?\}'
        template: configmap.yaml
      - matchRegex:
          path: 'data["sluice.toml"]'
          pattern: 'client_ca_file = "/etc/sluice/tls/internal/ca\.crt"'
        template: configmap.yaml
      - contains:
          path: spec.template.spec.volumes
          content: {name: tls-client, secret: {secretName: client-tls, defaultMode: 288}}
        template: statefulset.yaml
      - contains:
          path: spec.template.spec.containers[0].volumeMounts
          content: {name: tls-internal, mountPath: /etc/sluice/tls/internal, readOnly: true}
        template: statefulset.yaml
      - equal:
          path: spec.template.spec.containers[0].readinessProbe.httpGet
          value: {path: /readyz, port: admin, scheme: HTTPS}
        template: statefulset.yaml
      - equal: {path: 'spec.ports[0].appProtocol', value: https}
        template: service.yaml
      - equal:
          path: spec.containers[0].args
          value: [smoke-test, "https://proxy-sluice:443", --server-cert-file=/etc/sluice/tls/client/tls.crt]
        template: tests/smoke.yaml
      - equal:
          path: spec.volumes[0].secret
          value: {secretName: client-tls, items: [{key: tls.crt, path: tls.crt}]}
        template: tests/smoke.yaml

  - it: offers TLS on port 443
    set: {tls.client.secret: client-tls, httpRoute: {enabled: true, parentRefs: [{name: gateway}]}}
    asserts:
      - equal: {path: 'spec.ports[0].port', value: 443}
        template: service.yaml
      - equal: {path: 'spec.rules[0].backendRefs[0].port', value: 443}
        template: httproute.yaml

  - it: offers TLS on the given port
    template: service.yaml
    set: {tls.client.secret: client-tls, service.port: 8443}
    asserts:
      - equal: {path: 'spec.ports[0].port', value: 8443}

  - it: asks clients for certificates of their own CA
    set:
      tls.client: {secret: client-tls, clientCertificates: required, caSecret: clients}
    asserts:
      - matchRegex:
          path: 'data["sluice.toml"]'
          pattern: 'client_ca_file = "/etc/sluice/tls/client-ca/ca\.crt", client_certificates = "required"'
        template: configmap.yaml
      - contains:
          path: spec.template.spec.volumes
          content: {name: tls-client-ca, secret: {secretName: clients, defaultMode: 288}}
        template: statefulset.yaml
      # The kubelet has no certificate.
      - equal:
          path: spec.template.spec.containers[0].livenessProbe.httpGet
          value: {path: /livez, port: admin}
        template: statefulset.yaml
      - hasDocuments: {count: 0}
        template: tests/smoke.yaml

  - it: probes the client port if the admin port requires a certificate
    set:
      tls.client: {secret: client-tls}
      tls.admin: {secret: admin-tls, clientCertificates: required, caSecret: operators}
    asserts:
      - equal:
          path: spec.template.spec.containers[0].readinessProbe.httpGet
          value: {path: /readyz, port: http, scheme: HTTPS}
        template: statefulset.yaml

  - it: lets commands in the pod trust the admin port
    template: statefulset.yaml
    set: {tls.admin: {secret: admin-tls, clientCertificates: optional}}
    asserts:
      - contains:
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_ADMIN__TLS__CERT_FILE, value: /etc/sluice/tls/admin/tls.crt}
      - notContains: &clientCertificate
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_CLIENT_CERT_FILE, value: /etc/sluice/tls/admin/tls.crt}

  - it: gives commands in the pod a client certificate if the admin port requires one
    template: statefulset.yaml
    set: {tls.admin: {secret: admin-tls, clientCertificates: required}}
    asserts:
      - contains: *clientCertificate
      - contains:
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_CLIENT_KEY_FILE, value: /etc/sluice/tls/admin/tls.key}

  - it: is scraped with TLS
    template: servicemonitor.yaml
    set: {tls.admin.secret: admin-tls, monitoring.serviceMonitor.enabled: true}
    asserts:
      - equal: {path: 'spec.endpoints[0].scheme', value: https}
      - equal:
          path: spec.endpoints[0].tlsConfig
          value:
            ca: {secret: {name: admin-tls, key: ca.crt}}
            serverName: proxy-sluice-internal.shop.svc

  - it: is scraped with the given settings
    template: servicemonitor.yaml
    set:
      tls.admin.secret: admin-tls
      monitoring: {tlsConfig: {insecureSkipVerify: true}, serviceMonitor: {enabled: true}}
    asserts:
      - equal: {path: 'spec.endpoints[0].tlsConfig', value: {insecureSkipVerify: true}}

  - it: tells the ingress controller that the nodes use TLS
    template: ingress.yaml
    set: {tls.client.secret: client-tls, ingress: {enabled: true, hosts: [sluice.example]}}
    asserts:
      - equal: {path: 'metadata.annotations["nginx.ingress.kubernetes.io/backend-protocol"]', value: HTTPS}
