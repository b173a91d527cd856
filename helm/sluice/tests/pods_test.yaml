suite: the pods of the nodes
values: [values.yaml]
release: {name: proxy, namespace: shop}
capabilities: {majorVersion: "1", minorVersion: "34"}
templates: [statefulset.yaml, configmap.yaml, serviceaccount.yaml]
tests:
  - it: passes the restricted Pod Security Standard
    template: statefulset.yaml
    asserts:
      - equal: {path: spec.template.spec.securityContext.runAsNonRoot, value: true}
      - equal: {path: spec.template.spec.securityContext.seccompProfile.type, value: RuntimeDefault}
      - equal: {path: 'spec.template.spec.containers[0].securityContext.allowPrivilegeEscalation', value: false}
      - equal: {path: 'spec.template.spec.containers[0].securityContext.capabilities.drop', value: [ALL]}
      - equal: {path: 'spec.template.spec.containers[0].securityContext.readOnlyRootFilesystem', value: true}
      - notExists: {path: spec.template.spec.hostNetwork}
      - lengthEqual: {path: spec.template.spec.containers, count: 1}

  - it: lets commands in a pod call the loopback address on which the node listens
    template: statefulset.yaml
    set: {bindAddress: "::"}
    asserts:
      - contains:
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_ADMIN_URL, value: "http://[::1]:9091"}

  - it: mounts no service account token
    asserts:
      - equal: {path: spec.template.spec.automountServiceAccountToken, value: false}
        template: statefulset.yaml
      - equal: {path: automountServiceAccountToken, value: false}
        template: serviceaccount.yaml
      - equal: {path: spec.template.spec.serviceAccountName, value: proxy-sluice}
        template: statefulset.yaml

  - it: uses different probes for liveness and readiness
    template: statefulset.yaml
    asserts:
      - equal: {path: 'spec.template.spec.containers[0].startupProbe.httpGet.path', value: /livez}
      - equal: {path: 'spec.template.spec.containers[0].livenessProbe.httpGet.path', value: /livez}
      - equal: {path: 'spec.template.spec.containers[0].readinessProbe.httpGet.path', value: /readyz}

  - it: shows the end of the log when a node exits with an error
    template: statefulset.yaml
    asserts:
      - equal: {path: 'spec.template.spec.containers[0].terminationMessagePolicy', value: FallbackToLogsOnError}

  - it: has a grace period long enough for the drain
    template: statefulset.yaml
    asserts:
      - equal: {path: 'spec.template.spec.containers[0].lifecycle.preStop.sleep.seconds', value: 5}
      - equal: {path: spec.template.spec.terminationGracePeriodSeconds, value: 35}

  - it: raises the grace period for a longer drain
    template: statefulset.yaml
    set: {config.drain.timeout: 1min 30s, preStopSeconds: 0}
    asserts:
      - notExists: {path: 'spec.template.spec.containers[0].lifecycle'}
      - equal: {path: spec.template.spec.terminationGracePeriodSeconds, value: 95}

  - it: rounds a fraction of a second up
    template: statefulset.yaml
    set: {config.drain.timeout: 20500ms}
    asserts:
      - equal: {path: spec.template.spec.terminationGracePeriodSeconds, value: 31}

  - it: has a preStop hook only if Kubernetes supports it
    template: statefulset.yaml
    capabilities: {majorVersion: "1", minorVersion: "29"}
    asserts:
      - notExists: {path: 'spec.template.spec.containers[0].lifecycle'}
      - equal: {path: spec.template.spec.terminationGracePeriodSeconds, value: 30}

  - it: has enough memory for 600 sessions on each node
    template: statefulset.yaml
    asserts:
      - equal: {path: 'spec.template.spec.containers[0].resources.limits.memory', value: 2Gi}

  - it: spreads nodes over hosts and zones
    template: statefulset.yaml
    asserts:
      - equal: {path: 'spec.template.spec.topologySpreadConstraints[0].topologyKey', value: kubernetes.io/hostname}
      - equal: {path: 'spec.template.spec.topologySpreadConstraints[1].topologyKey', value: topology.kubernetes.io/zone}
      - equal: {path: 'spec.template.spec.topologySpreadConstraints[0].labelSelector.matchLabels["app.kubernetes.io/component"]', value: node}

  - it: adds common labels to pods, but not to the fields that an upgrade cannot change
    template: statefulset.yaml
    set: {commonLabels: {team: data, tier: common}, podLabels: {tier: pod}}
    asserts:
      - isSubset: {path: metadata.labels, content: {team: data, tier: common}}
      - isSubset: {path: spec.template.metadata.labels, content: {team: data, tier: pod}}
      - notExists: {path: spec.selector.matchLabels.team}
      - notExists: {path: 'spec.volumeClaimTemplates[0].metadata.labels.team'}

  - it: adds containers and variables
    template: statefulset.yaml
    set:
      initContainers: [{name: before, image: busybox}]
      extraContainers: [{name: beside, image: busybox}]
      extraEnvFrom: [{secretRef: {name: more}}]
    asserts:
      - equal: {path: 'spec.template.spec.initContainers[0].name', value: before}
      - equal: {path: 'spec.template.spec.containers[0].envFrom', value: [{secretRef: {name: more}}]}
      - equal: {path: 'spec.template.spec.containers[1].name', value: beside}

  - it: keeps the volumes
    template: statefulset.yaml
    asserts:
      - equal: {path: spec.persistentVolumeClaimRetentionPolicy, value: {whenDeleted: Retain, whenScaled: Retain}}
      - equal: {path: 'spec.volumeClaimTemplates[0].spec.resources.requests.storage', value: 1Gi}
      - notExists: {path: 'spec.volumeClaimTemplates[0].spec.storageClassName'}

  - it: uses the digest of the image if it is given
    template: statefulset.yaml
    set:
      image.repository: registry/sluice
      image.digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
    asserts:
      - equal:
          path: spec.template.spec.containers[0].image
          value: registry/sluice@sha256:0000000000000000000000000000000000000000000000000000000000000000

  - it: begins with the minimum of the autoscaler
    template: statefulset.yaml
    set: {autoscaling.enabled: true, autoscaling.minReplicas: 3, replicas: 9}
    asserts:
      - equal: {path: spec.replicas, value: 3}

  - it: leaves the number of nodes to the autoscaler
    template: statefulset.yaml
    set: {autoscaling.enabled: true, autoscaling.minReplicas: 3, replicas: 9}
    kubernetesProvider: &running
      scheme: &scheme
        "apps/v1/StatefulSet":
          gvr: {group: apps, version: v1, resource: statefulsets}
          namespaced: true
      objects:
        - apiVersion: apps/v1
          kind: StatefulSet
          metadata: {name: proxy-sluice, namespace: shop}
          spec: {replicas: 4.0} # A float, because the provider cannot copy integers.
    asserts:
      - equal: {path: spec.replicas, value: 4}

  - it: does not start stopped nodes if the autoscaler is enabled
    template: statefulset.yaml
    set: {autoscaling.enabled: true}
    kubernetesProvider:
      scheme: *scheme
      objects:
        - apiVersion: apps/v1
          kind: StatefulSet
          metadata: {name: proxy-sluice, namespace: shop}
          spec: {replicas: 0.0}
    asserts:
      - equal: {path: spec.replicas, value: 0}

  - it: sets the number of nodes without the autoscaler
    template: statefulset.yaml
    set: {replicas: 5}
    kubernetesProvider: *running
    asserts:
      - equal: {path: spec.replicas, value: 5}

  - it: passes the settings for scheduling and name resolution to the pods
    template: statefulset.yaml
    set: &settings
      runtimeClassName: sandbox
      schedulerName: packing
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      hostAliases: [{ip: 10.0.0.7, hostnames: [kafka-0]}]
      dnsPolicy: None
      dnsConfig: {nameservers: [10.0.0.10], options: [{name: ndots, value: "2"}]}
    asserts:
      - isSubset: {path: spec.template.spec, content: *settings}

  - it: uses the zone of the pod as its rack
    template: statefulset.yaml
    asserts:
      - contains:
          path: spec.template.spec.containers[0].env
          content:
            name: SLUICE_KAFKA__PROPERTIES__CLIENT_RACK
            valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}

  - it: does not override a given rack
    set:
      kafka.properties: {client.rack: rack-1}
    asserts:
      - notContains:
          path: spec.template.spec.containers[0].env
          content: {name: SLUICE_KAFKA__PROPERTIES__CLIENT_RACK}
          any: true
        template: statefulset.yaml
      - matchRegex: {path: 'data["sluice.toml"]', pattern: '"client\.rack" = "rack-1"'}
        template: configmap.yaml
