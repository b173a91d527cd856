suite: network access
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [service.yaml, networkpolicy.yaml, poddisruptionbudget.yaml, ingress.yaml, httproute.yaml]
tests:
  - it: limits who reaches the load balancer
    template: service.yaml
    set: {service: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]}}
    asserts:
      - equal: {path: spec.loadBalancerSourceRanges, value: [10.0.0.0/8]}

  - it: passes the settings of a load balancer to the Service
    template: service.yaml
    set:
      service:
        type: LoadBalancer
        nodePort: 30080
        externalTrafficPolicy: Local
        internalTrafficPolicy: Cluster
        trafficDistribution: PreferClose
        loadBalancerClass: example.com/internal
        loadBalancerIP: 10.0.0.7
        labels: {pool: internal}
    asserts:
      - equal: {path: 'spec.ports[0].nodePort', value: 30080}
      - equal: {path: metadata.labels.pool, value: internal}
      - isSubset:
          path: spec
          content:
            type: LoadBalancer
            externalTrafficPolicy: Local
            internalTrafficPolicy: Cluster
            trafficDistribution: PreferClose
            loadBalancerClass: example.com/internal
            loadBalancerIP: 10.0.0.7

  - it: leaves empty settings of the Service to Kubernetes
    template: service.yaml
    asserts:
      - equal: {path: 'spec.ports[0].port', value: 80}
      - notExists: {path: 'spec.ports[0].nodePort'}
      - notExists: {path: spec.externalTrafficPolicy}
      - notExists: {path: spec.loadBalancerClass}

  - it: gives clients only the client port
    template: service.yaml
    asserts:
      - lengthEqual: {path: spec.ports, count: 1}
      - equal: {path: 'spec.ports[0].targetPort', value: http}
      - equal: {path: spec.type, value: ClusterIP}
      - equal: {path: 'spec.selector["app.kubernetes.io/component"]', value: node}

  - it: opens the internal port to nodes, the admin port to monitoring
    template: networkpolicy.yaml
    asserts:
      - equal: {path: spec.policyTypes, value: [Ingress]}
      - equal: {path: 'spec.podSelector.matchLabels["app.kubernetes.io/component"]', value: node}
      - lengthEqual: {path: spec.ingress, count: 3}
      - equal: {path: 'spec.ingress[0]', value: {ports: [{port: http, protocol: TCP}]}}
      - equal:
          path: spec.ingress[1]
          value:
            ports: [{port: internal, protocol: TCP}]
            from:
              - podSelector:
                  matchLabels:
                    app.kubernetes.io/name: sluice
                    app.kubernetes.io/instance: proxy
                    app.kubernetes.io/component: node
      - equal:
          path: spec.ingress[2]
          value:
            ports: [{port: admin, protocol: TCP}]
            from:
              - namespaceSelector:
                  matchLabels: {kubernetes.io/metadata.name: monitoring}

  - it: closes the admin port without monitoring
    template: networkpolicy.yaml
    set: {networkPolicy.monitoring: []}
    asserts:
      - lengthEqual: {path: spec.ingress, count: 2}

  - it: allows the given clients and the smoke test
    template: networkpolicy.yaml
    set:
      networkPolicy.clients: [{podSelector: {matchLabels: {role: client}}}]
    asserts:
      - lengthEqual: {path: 'spec.ingress[0].from', count: 2}
      - equal: {path: 'spec.ingress[0].from[0].podSelector.matchLabels.role', value: client}
      - equal: {path: 'spec.ingress[0].from[1].podSelector.matchLabels["app.kubernetes.io/component"]', value: test}

  - it: allows egress to DNS, to the nodes and to the given targets
    template: networkpolicy.yaml
    set:
      networkPolicy.egress: [{ports: [{port: 9092, protocol: TCP}]}]
    asserts:
      - equal: {path: spec.policyTypes, value: [Ingress, Egress]}
      - lengthEqual: {path: spec.egress, count: 3}
      - equal: {path: 'spec.egress[2].ports[0].port', value: 9092}

  - it: allows the eviction of one node at a time
    template: poddisruptionbudget.yaml
    asserts:
      - equal: {path: spec.maxUnavailable, value: 1}
      - notExists: {path: spec.minAvailable}
      - equal: {path: 'spec.selector.matchLabels["app.kubernetes.io/component"]', value: node}

  - it: has neither an Ingress nor a route by default
    asserts:
      - hasDocuments: {count: 0}
        template: ingress.yaml
      - hasDocuments: {count: 0}
        template: httproute.yaml

  - it: sets Ingress timeouts longer than the longest poll
    template: ingress.yaml
    set:
      ingress: {enabled: true, className: nginx, hosts: [sluice.example]}
    asserts:
      - equal: {path: 'metadata.annotations["nginx.ingress.kubernetes.io/proxy-read-timeout"]', value: "320"}
      - equal: {path: 'metadata.annotations["haproxy.org/timeout-server"]', value: 320s}
      - equal: {path: 'spec.rules[0].http.paths[0].backend.service', value: {name: proxy-sluice, port: {name: http}}}

  - it: lets given annotations override the chart's
    template: ingress.yaml
    set:
      ingress:
        enabled: true
        hosts: [sluice.example]
        annotations: {nginx.ingress.kubernetes.io/proxy-body-size: 20m}
    asserts:
      - equal: {path: 'metadata.annotations["nginx.ingress.kubernetes.io/proxy-body-size"]', value: 20m}
      - equal: {path: 'metadata.annotations["nginx.ingress.kubernetes.io/proxy-read-timeout"]', value: "320"}

  - it: routes all paths by default
    set:
      ingress: {enabled: true, hosts: [sluice.example]}
      httpRoute: {enabled: true, parentRefs: [{name: gateway}]}
    asserts:
      - isSubset: {path: 'spec.rules[0].http.paths[0]', content: {path: /, pathType: Prefix}}
        template: ingress.yaml
      - equal: {path: 'spec.rules[0].matches', value: [{path: {type: PathPrefix, value: /}}]}
        template: httproute.yaml

  - it: gives each host of the Ingress the path
    template: ingress.yaml
    set:
      ingress:
        enabled: true
        hosts: [a.example, b.example]
        path: /kafka(/|$)(.*)
        pathType: ImplementationSpecific
        labels: {pool: internal}
    asserts:
      - equal: {path: 'spec.rules[0].http.paths[0].path', value: /kafka(/|$)(.*)}
      - equal: {path: 'spec.rules[1].http.paths[0].path', value: /kafka(/|$)(.*)}
      - equal: {path: 'spec.rules[1].http.paths[0].pathType', value: ImplementationSpecific}
      - equal: {path: metadata.labels.pool, value: internal}

  - it: gives the route its path and filters
    template: httproute.yaml
    set:
      httpRoute:
        enabled: true
        parentRefs: [{name: gateway}]
        path: /kafka
        filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
        labels: {pool: internal}
    asserts:
      - equal: {path: 'spec.rules[0].matches[0].path.value', value: /kafka}
      - equal: {path: 'spec.rules[0].filters[0].urlRewrite.path.replacePrefixMatch', value: /}
      - equal: {path: metadata.labels.pool, value: internal}

  - it: sets route timeouts longer than the longest poll
    template: httproute.yaml
    set:
      httpRoute: {enabled: true, parentRefs: [{name: gateway}], hostnames: [sluice.example]}
    asserts:
      - equal: {path: 'spec.rules[0].timeouts', value: {request: 320s, backendRequest: 320s}}
      - equal: {path: 'spec.rules[0].backendRefs[0]', value: {name: proxy-sluice, port: 80}}
