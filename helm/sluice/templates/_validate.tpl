{{/*
Checks that values.schema.json cannot express, because they concern several values or need an
explanation. All errors are reported together, one sentence each.
*/}}
{{- define "sluice.validate" -}}
{{- $wrong := list -}}
{{- /* Values that already have an error, so that no other check reports them again. */ -}}
{{- $bad := dict -}}
{{- $values := .Values -}}

{{- /* Lists of key, value, pattern, and the pattern in words. An empty value means the default. */ -}}
{{- $duration := "^([0-9]{1,9} *(ms|s|m|min|h|d|days?) *)+$" -}}
{{- $aDuration := "a duration with its unit, such as 500ms, 25s or 10min" -}}
{{- $aSize := "a size with its unit, such as 16MiB" -}}
{{- $interval := "^([0-9]+h)?([0-9]+m)?([0-9]+s)?([0-9]+ms)?$" -}}
{{- $anInterval := "a Prometheus duration, such as 15s or 1m30s" -}}
{{- $object := "^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$" -}}
{{- $anObject := "a valid Kubernetes name: lower case letters, digits, hyphens and dots" -}}
{{- $host := "^([*][.])?([a-z0-9]([a-z0-9-]*[a-z0-9])?[.])*[a-z]([a-z0-9-]*[a-z0-9])?$" -}}
{{- $aHost := "only a host name, such as sluice.example or *.example" -}}
{{- $port := "(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[0-9]{1,4})" -}}
{{- $level := "(?i:error|warn|info|debug|trace|off|[0-5])" -}}
{{- $filter := printf "^(([A-Za-z0-9_:-]+=)?%s|[A-Za-z0-9_:-]+(=%s)?(,[A-Za-z0-9_:-]+(=%s)?)+|.*\\[.*)$" $level $level $level -}}
{{- $texts := list
  (list "cluster.id" $values.cluster.id "^[A-Za-z0-9._-]{1,253}$" "1 to 253 characters of A-Z a-z 0-9 . _ -")
  (list "cluster.domain" $values.cluster.domain "^[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?$" "a domain name, such as cluster.local")
  (list "cluster.secretKey" $values.cluster.secretKey "^[A-Za-z0-9._-]+$" "the name of a key in a Secret")
  (list "image.repository" $values.image.repository "^(([A-Za-z0-9.-]+|\\[[0-9a-fA-F:]+\\])(:[0-9]+)?/)?[a-z0-9]+([._-]+[a-z0-9]+)*(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$" "the name of an image without its tag, such as registry.example/sluice")
  (list "image.tag" $values.image.tag "^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$" "1 to 128 characters of A-Z a-z 0-9 . _ -, and not begin with . or -")
  (list "image.digest" $values.image.digest "^sha256:[0-9a-f]{64}$" "sha256: followed by 64 hexadecimal digits")
  (list "nameOverride" $values.nameOverride "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$" "lower case letters, digits and hyphens, and not begin or end with a hyphen")
  (list "fullnameOverride" $values.fullnameOverride "^[a-z]([a-z0-9-]*[a-z0-9])?$" "lower case letters, digits and hyphens, and begin with a letter")
  (list "persistence.size" $values.persistence.size "^[0-9]{1,9}([.][0-9]{1,9})?(Mi|Gi|Ti|M|G|T)$" "a Kubernetes size, such as 1Gi")
  (list "persistence.storageClass" $values.persistence.storageClass $object $anObject)
  (list "priorityClassName" $values.priorityClassName $object $anObject)
  (list "runtimeClassName" $values.runtimeClassName $object $anObject)
  (list "schedulerName" $values.schedulerName $object $anObject)
  (list "serviceAccount.name" $values.serviceAccount.name $object $anObject)
  (list "ingress.className" $values.ingress.className $object $anObject)
  (list "cluster.existingSecret" $values.cluster.existingSecret $object $anObject)
  (list "kafka.sasl.existingSecret" $values.kafka.sasl.existingSecret $object $anObject)
  (list "kafka.tls.caSecret" $values.kafka.tls.caSecret $object $anObject)
  (list "kafka.tls.clientSecret" $values.kafka.tls.clientSecret $object $anObject)
  (list "schemaRegistry.basicSecret" $values.schemaRegistry.basicSecret $object $anObject)
  (list "schemaRegistry.tokenSecret" $values.schemaRegistry.tokenSecret $object $anObject)
  (list "schemaRegistry.caSecret" $values.schemaRegistry.caSecret $object $anObject)
  (list "access.existingSecret" $values.access.existingSecret $object $anObject)
  (list "access.existingConfigMap" $values.access.existingConfigMap $object $anObject)
  (list "access.credentialsSecret" $values.access.credentialsSecret $object $anObject)
  (list "tls.client.secret" $values.tls.client.secret $object $anObject)
  (list "tls.client.caSecret" $values.tls.client.caSecret $object $anObject)
  (list "tls.admin.secret" $values.tls.admin.secret $object $anObject)
  (list "tls.admin.caSecret" $values.tls.admin.caSecret $object $anObject)
  (list "tls.internal.secret" $values.tls.internal.secret $object $anObject)
  (list "monitoring.apiKey.existingSecret" $values.monitoring.apiKey.existingSecret $object $anObject)
  (list "log.filter" $values.log.filter $filter "a level (error, warn, info, debug, trace or off), or a filter by module without spaces, such as info,sluice_actors=debug")
  (list "monitoring.serviceMonitor.interval" $values.monitoring.serviceMonitor.interval $interval $anInterval)
  (list "monitoring.podMonitor.interval" $values.monitoring.podMonitor.interval $interval $anInterval)
  (list "monitoring.serviceMonitor.scrapeTimeout" $values.monitoring.serviceMonitor.scrapeTimeout $interval $anInterval)
  (list "monitoring.podMonitor.scrapeTimeout" $values.monitoring.podMonitor.scrapeTimeout $interval $anInterval)
-}}
{{- range $section := list "http" "cluster" "schema_registry" "limits" "drain" -}}
{{- range $key, $value := get $values.config $section -}}
{{- $name := printf "config.%s.%s" $section $key -}}
{{- if not (kindIs "string" $value) -}}
{{- /* values.schema.json checks numbers. */ -}}
{{- else if hasSuffix "_bytes" $key -}}
{{- $texts = append $texts (list $name $value "^[0-9]{1,15} *([KMGTP]i?)?B$" $aSize) -}}
{{- else -}}
{{- $texts = append $texts (list $name $value $duration $aDuration) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $servers := include "sluice.bootstrapServers" . | fromJsonArray -}}
{{- range $servers -}}
{{- $texts = append $texts (list "kafka.bootstrapServers" . (printf "^((?i:(SASL_)?(PLAINTEXT|SSL))://)?([A-Za-z0-9._-]+|\\[[0-9a-fA-F:.]+\\]):%s$" $port) "a host with its port, such as kafka-0.kafka:9092") -}}
{{- end -}}
{{- range $values.ingress.hosts -}}
{{- $texts = append $texts (list "ingress.hosts" . $host $aHost) -}}
{{- end -}}
{{- range $values.httpRoute.hostnames -}}
{{- $texts = append $texts (list "httpRoute.hostnames" . $host $aHost) -}}
{{- end -}}
{{- range $text := $texts -}}
{{- if and (index $text 1) (not (regexMatch (index $text 2) (index $text 1))) -}}
{{- $wrong = append $wrong (printf "%s is %q and must be %s" (index $text 0) (index $text 1) (index $text 3)) -}}
{{- $_ := set $bad (index $text 0) true -}}
{{- end -}}
{{- end -}}

{{- /* Minimum and maximum, as `sluice config reference` prints them. */ -}}
{{- $bounds := dict
  "http.keep_alive" (list "1s" "1h")
  "http.header_timeout" (list "1s" "5min")
  "cluster.min_free_bytes" (list "1MiB" "1PiB")
  "cluster.lease" (list "2881ms" "365days")
  "cluster.death_after" (list "100ms" "365days")
  "cluster.forget_after" (list "100ms" "365days")
  "schema_registry.timeout" (list "100ms" "25s")
  "schema_registry.latest_ttl" (list "1s" "1h")
  "limits.memory_bytes" (list "512MiB" "1TiB")
  "limits.body_bytes" (list "1KiB" "1GiB")
  "limits.record_bytes" (list "1KiB" "512MiB")
  "limits.produce_buffer_bytes" (list "1MiB" "1TiB")
  "limits.async_result_bytes" (list "64KiB" "1TiB")
  "limits.idempotency_window" (list "1s" "7days")
  "limits.idempotency_bytes" (list "64KiB" "1TiB")
  "limits.inflight_response_bytes" (list "1MiB" "1TiB")
  "limits.queue_bytes" (list "2MiB" "1TiB")
  "limits.schema_bytes" (list "16MiB" "1TiB")
  "admin.late_commit_window" (list "0s" "2min")
  "drain.linger" (list "0s" "10min")
  "drain.timeout" (list "1s" "10min")
-}}
{{- range $key, $ends := $bounds -}}
{{- $parts := splitList "." $key -}}
{{- $value := dig (first $parts) (last $parts) "" $values.config -}}
{{- $name := printf "config.%s" $key -}}
{{- $measure := hasSuffix "_bytes" $key | ternary "sluice.bytes" "sluice.milliseconds" -}}
{{- if and (not (eq (toString $value) "")) (not (hasKey $bad $name)) -}}
{{- $is := include $measure $value | int64 -}}
{{- if or (lt $is (include $measure (first $ends) | int64)) (gt $is (include $measure (last $ends) | int64)) -}}
{{- $shown := kindIs "string" $value | ternary (toString $value | quote) (toString $is) -}}
{{- $wrong = append $wrong (printf "%s is %s and must be from %s to %s" $name $shown (first $ends) (last $ends)) -}}
{{- $_ := set $bad $name true -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if not (or (hasKey $bad "persistence.size") (hasKey $bad "config.cluster.min_free_bytes")) -}}
{{- $reserve := dig "min_free_bytes" "64MiB" $values.config.cluster -}}
{{- if le (include "sluice.bytes" $values.persistence.size | int64) (include "sluice.bytes" $reserve | int64) -}}
{{- $wrong = append $wrong (printf "persistence.size is %s and must be more than config.cluster.min_free_bytes, %s: otherwise no node becomes ready" $values.persistence.size (kindIs "string" $reserve | ternary $reserve (include "sluice.bytes" $reserve))) -}}
{{- end -}}
{{- end -}}
{{- with dig "limits" "memory" "" (default dict $values.resources) -}}
{{- if and (lt (include "sluice.bytes" . | int64) (include "sluice.bytes" "512Mi" | int64)) (not (dig "limits" "memory_bytes" "" $values.config)) -}}
{{- $wrong = append $wrong (printf "resources.limits.memory is %v and must be at least 512Mi, unless config.limits.memory_bytes is set" .) -}}
{{- end -}}
{{- end -}}

{{- $fullname := include "sluice.fullname" . -}}
{{- if not (or (hasKey $bad "nameOverride") (hasKey $bad "fullnameOverride") (regexMatch "^[a-z]([a-z0-9-]*[a-z0-9])?$" $fullname)) -}}
{{- $wrong = append $wrong (printf "the release name %q gives the Services the name %q, which must be lower case letters, digits and hyphens, and begin with a letter: choose another release name, or set fullnameOverride" .Release.Name $fullname) -}}
{{- end -}}

{{- /* `--set kafka.bootstrapServers={}` gives a list with one empty string. */ -}}
{{- if not (compact $servers) -}}
{{- $wrong = append $wrong "kafka.bootstrapServers is empty: name at least one broker, as in --set kafka.bootstrapServers=kafka-0.kafka:9092" -}}
{{- else if has "" $servers -}}
{{- $wrong = append $wrong "kafka.bootstrapServers has an empty entry: remove it" -}}
{{- end -}}

{{- $lease := include "sluice.lease" . -}}
{{- $death := dig "death_after" "5s" $values.config.cluster -}}
{{- $areTimes := not (or (hasKey $bad "config.cluster.lease") (hasKey $bad "config.cluster.death_after")) -}}
{{- if and $areTimes (le (include "sluice.milliseconds" $death | int) (include "sluice.milliseconds" $lease | int)) -}}
{{- $wrong = append $wrong (printf "config.cluster.death_after is %s and must be longer than config.cluster.lease, %s" $death $lease) -}}
{{- end -}}

{{- $timeout := $values.config.drain.timeout -}}
{{- $linger := $values.config.drain.linger -}}
{{- $isTime := not (hasKey $bad "config.drain.timeout") -}}
{{- if and $isTime (not (hasKey $bad "config.drain.linger")) (ge (include "sluice.milliseconds" $linger | int) (include "sluice.milliseconds" $timeout | int)) -}}
{{- $wrong = append $wrong (printf "config.drain.linger is %s and must be shorter than config.drain.timeout, %s, which limits the whole drain" $linger $timeout) -}}
{{- end -}}
{{- $needed := add (include "sluice.preStopSeconds" . | int) (div (add (include "sluice.milliseconds" $timeout | int) 999) 1000) -}}
{{- if and $isTime $values.terminationGracePeriodSeconds (le (int $values.terminationGracePeriodSeconds) (int $needed)) -}}
{{- $wrong = append $wrong (printf "terminationGracePeriodSeconds is %d and must be more than preStopSeconds and config.drain.timeout together, %d: otherwise nodes are killed while they drain" (int $values.terminationGracePeriodSeconds) (int $needed)) -}}
{{- end -}}

{{- $contacts := include "sluice.contacts" . | int -}}
{{- $replicas := include "sluice.replicas" . | int -}}
{{- if gt $contacts $replicas -}}
{{- $wrong = append $wrong (printf "cluster.contacts is %d, but only %d nodes start, so a new cluster would wait for the others forever: lower cluster.contacts too, or leave it empty (this restarts no node)" $contacts $replicas) -}}
{{- end -}}

{{- with $values.autoscaling -}}
{{- if and .enabled (lt (int .maxReplicas) (int .minReplicas)) -}}
{{- $wrong = append $wrong (printf "autoscaling.maxReplicas is %d and must not be less than autoscaling.minReplicas, %d" (int .maxReplicas) (int .minReplicas)) -}}
{{- end -}}
{{- end -}}

{{- with $values.ports -}}
{{- if or (eq (int .client) (int .admin)) (eq (int .client) (int .internal)) (eq (int .admin) (int .internal)) -}}
{{- $wrong = append $wrong (printf "ports.client, ports.admin and ports.internal are %d, %d and %d and must be three different ports" (int .client) (int .admin) (int .internal)) -}}
{{- end -}}
{{- end -}}

{{- with $values.access -}}
{{- if gt (len (compact (list .rules .existingSecret .existingConfigMap))) 1 -}}
{{- $wrong = append $wrong "access.rules, access.existingSecret and access.existingConfigMap exclude each other: set only one of them" -}}
{{- end -}}
{{- if not (or .open .kafka_logins (include "sluice.hasAccessFile" $)) -}}
{{- $wrong = append $wrong "access is empty, so decide who may use Sluice: set access.kafka_logins=true to let clients log in as their Kafka users, give an access file in access.rules, access.existingSecret or access.existingConfigMap, or set access.open=true to let everybody who can connect read and write all that Sluice can" -}}
{{- end -}}
{{- if .kafka_logins -}}
{{- if .open -}}
{{- $wrong = append $wrong "access.kafka_logins and access.open exclude each other: set only one of them" -}}
{{- end -}}
{{- $protocol := get (include "sluice.kafkaProperties" $ | fromJson) "security.protocol" | toString | lower -}}
{{- if not (hasPrefix "sasl_" $protocol) -}}
{{- $wrong = append $wrong "access.kafka_logins needs a Kafka listener with SASL: set kafka.sasl, or security.protocol in kafka.properties" -}}
{{- end -}}
{{- if not (or $values.tls.client.secret (dig "http" "trusted_proxies" (list) $values.config) (dig "http" "encrypted_networks" (list) $values.config)) -}}
{{- $wrong = append $wrong "access.kafka_logins needs TLS, because nodes refuse passwords without it: set tls.client.secret, or put the network of the proxy that ends TLS into config.http.trusted_proxies, or that of a service mesh into config.http.encrypted_networks" -}}
{{- end -}}
{{- end -}}
{{- if regexMatch "sluice_[A-Za-z0-9_-]{43}" .rules -}}
{{- $wrong = append $wrong "access.rules has an API key, which would be readable in a ConfigMap: create a new key with `sluice key new`, and put only its hash into the rules" -}}
{{- end -}}
{{- end -}}

{{- range $port, $keys := $values.tls -}}
{{- range $key, $value := omit $keys "secret" -}}
{{- if and $value (not $keys.secret) -}}
{{- $wrong = append $wrong (printf "tls.%s.%s is set, but tls.%s.secret is empty: name the Secret with the certificate" $port $key $port) -}}
{{- end -}}
{{- end -}}
{{- if and (get $keys "caSecret") (not $keys.clientCertificates) -}}
{{- $wrong = append $wrong (printf "tls.%s.caSecret is set, but tls.%s.clientCertificates is empty: set it to optional or required" $port $port) -}}
{{- end -}}
{{- end -}}
{{- if and (eq $values.tls.client.clientCertificates "required") (eq $values.tls.admin.clientCertificates "required") -}}
{{- $wrong = append $wrong "tls.client.clientCertificates and tls.admin.clientCertificates are both required, but the probes of Kubernetes have no certificate: set one of them to optional" -}}
{{- end -}}

{{- with $values.schemaRegistry -}}
{{- if and .basicSecret .tokenSecret -}}
{{- $wrong = append $wrong "schemaRegistry.basicSecret and schemaRegistry.tokenSecret are both set: set only one of them" -}}
{{- end -}}
{{- if and (or .basicSecret .tokenSecret .caSecret) (not .url) -}}
{{- $wrong = append $wrong "schemaRegistry.url is empty, but schemaRegistry names a Secret: set the URL of the registry, or remove the Secret" -}}
{{- end -}}
{{- end -}}
{{- with $values.kafka.sasl -}}
{{- if and .mechanism (not .existingSecret) -}}
{{- $wrong = append $wrong (printf "kafka.sasl.mechanism is %s and kafka.sasl.existingSecret is empty: name the Secret with the user name and password" .mechanism) -}}
{{- end -}}
{{- if and .existingSecret (not .mechanism) -}}
{{- $wrong = append $wrong "kafka.sasl.existingSecret is set, but kafka.sasl.mechanism is empty: set it to PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512" -}}
{{- end -}}
{{- end -}}
{{- with $values.kafka.tls -}}
{{- if and (not .enabled) (or .caSecret .clientSecret) -}}
{{- $wrong = append $wrong "kafka.tls.enabled is false, but Secrets for TLS are named: set it to true, or remove them" -}}
{{- end -}}
{{- end -}}
{{- $owned := include "sluice.ownedProperties" . | fromYaml -}}
{{- range $section, $kinds := dict
  "properties" (list "consumer" "producer")
  "secretProperties" (list "consumer" "producer")
  "consumer" (list "consumer")
  "producer" (list "producer")
-}}
{{- range $property, $_ := get $values.kafka $section -}}
{{- range $reason := list (dig (first $kinds) $property "" $owned) (dig (last $kinds) $property "" $owned) | compact | uniq -}}
{{- $wrong = append $wrong (printf "kafka.%s has %s, which may not be set: it %s" $section $property $reason) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $section := list "properties" "consumer" "producer" -}}
{{- range $name, $_ := get $values.kafka $section -}}
{{- if eq $name "sasl.jaas.config" -}}
{{- $wrong = append $wrong (printf "kafka.%s has sasl.jaas.config, which belongs to Java clients: set kafka.sasl instead" $section) -}}
{{- else if regexMatch "(password|secret|\\.pem)$" $name -}}
{{- $wrong = append $wrong (printf "kafka.%s has %s, which would be readable in a ConfigMap: put it into a Secret, and name the Secret in kafka.secretProperties" $section $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- if and $values.ingress.enabled (not $values.ingress.hosts) -}}
{{- $wrong = append $wrong "ingress.enabled is true and ingress.hosts is empty: name at least one host" -}}
{{- end -}}
{{- if and $values.httpRoute.enabled (not $values.httpRoute.parentRefs) -}}
{{- $wrong = append $wrong "httpRoute.enabled is true and httpRoute.parentRefs is empty: name the Gateway" -}}
{{- end -}}
{{- if and $values.monitoring.serviceMonitor.enabled $values.monitoring.podMonitor.enabled -}}
{{- $wrong = append $wrong "monitoring.serviceMonitor and monitoring.podMonitor are both enabled: all metrics would be scraped twice" -}}
{{- end -}}

{{- if and $values.service.loadBalancerSourceRanges (ne $values.service.type "LoadBalancer") -}}
{{- $wrong = append $wrong "service.loadBalancerSourceRanges needs service.type LoadBalancer: for other types, use networkPolicy.clients" -}}
{{- end -}}
{{- range $key := list "loadBalancerClass" "loadBalancerIP" -}}
{{- if and (get $values.service $key) (ne $values.service.type "LoadBalancer") -}}
{{- $wrong = append $wrong (printf "service.%s needs service.type LoadBalancer" $key) -}}
{{- end -}}
{{- end -}}
{{- range $key := list "nodePort" "externalTrafficPolicy" -}}
{{- if and (get $values.service $key) (eq $values.service.type "ClusterIP") -}}
{{- $wrong = append $wrong (printf "service.%s needs service.type NodePort or LoadBalancer" $key) -}}
{{- end -}}
{{- end -}}
{{- if and (eq $values.dnsPolicy "None") (not $values.dnsConfig.nameservers) -}}
{{- $wrong = append $wrong "dnsPolicy is None and dnsConfig.nameservers is empty: name a server that resolves the names of the pods" -}}
{{- end -}}

{{- /* Helm does not render a dependency whose condition is false. */ -}}
{{- if and (hasKey $values "enabled") (not $values.enabled) -}}
{{- $wrong = append $wrong "enabled is false, which has no effect by itself: name it as the condition of this dependency in your Chart.yaml" -}}
{{- end -}}

{{- /* A duplicate key would override the chart's own label, and a selector would no longer match the pods. */ -}}
{{- $ours := list "app.kubernetes.io/name" "app.kubernetes.io/instance" -}}
{{- $others := concat $ours (list "app.kubernetes.io/version" "app.kubernetes.io/managed-by" "helm.sh/chart") -}}
{{- range $labels := list
  (list "commonLabels" $values.commonLabels (append $others "app.kubernetes.io/component"))
  (list "service.labels" $values.service.labels (append $others "app.kubernetes.io/component"))
  (list "ingress.labels" $values.ingress.labels $others)
  (list "httpRoute.labels" $values.httpRoute.labels $others)
  (list "podLabels" $values.podLabels (append $ours "app.kubernetes.io/component"))
  (list "podAnnotations" $values.podAnnotations (list "checksum/config" "kubectl.kubernetes.io/default-container"))
  (list "monitoring.serviceMonitor.labels" $values.monitoring.serviceMonitor.labels $others)
  (list "monitoring.podMonitor.labels" $values.monitoring.podMonitor.labels $others)
  (list "monitoring.prometheusRule.labels" $values.monitoring.prometheusRule.labels $others)
  (list "monitoring.dashboard.labels" $values.monitoring.dashboard.labels $others)
-}}
{{- range $key, $_ := index $labels 1 -}}
{{- if has $key (index $labels 2) -}}
{{- $wrong = append $wrong (printf "%s has %s, which the chart sets itself: choose another name" (index $labels 0) $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* These checks compare values, so every single value must be valid first. */ -}}
{{- if not $wrong -}}
{{- $wrong = concat (include "sluice.setTwice" . | fromJsonArray) (include "sluice.impossibleChanges" . | fromJsonArray) -}}
{{- end -}}
{{- if $wrong -}}
{{- fail (printf "\n\nThe values cannot be used:\n- %s\n" (join "\n- " $wrong)) -}}
{{- end -}}
{{- end -}}

{{/*
Containers, variables, volumes and paths that the values add to the pod although they already exist: a list of
sentences as JSON. Kubernetes would use the last of two, or refuse the pod.
*/}}
{{- define "sluice.setTwice" -}}
{{- $wrong := list -}}
{{- $pod := (include "sluice.pod" . | fromYaml).spec -}}
{{- $node := first $pod.containers -}}
{{- range $list := list
  (list "initContainers or extraContainers" "the container" "name" (concat $pod.containers (default (list) $pod.initContainers)))
  (list "extraEnv" "the variable" "name" $node.env)
  (list "extraVolumes" "the volume" "name" (append $pod.volumes (dict "name" "data")))
  (list "extraVolumeMounts" "the path" "mountPath" $node.volumeMounts)
-}}
{{- $seen := dict -}}
{{- range index $list 3 -}}
{{- $name := get . (index $list 2) -}}
{{- if hasKey $seen $name -}}
{{- $wrong = append $wrong (printf "%s adds %s %s, which already exists: the chart sets it, or the list has it twice" (index $list 0) (index $list 1) $name) -}}
{{- end -}}
{{- $_ := set $seen $name true -}}
{{- end -}}
{{- end -}}
{{- $instead := dict
  "SLUICE_HTTP__BIND" "bindAddress and ports.client"
  "SLUICE_ADMIN__BIND" "bindAddress and ports.admin"
  "SLUICE_ACCESS__FILE" "access"
  "SLUICE_ACCESS__KAFKA_LOGINS" "access.kafka_logins"
  "SLUICE_ACCESS__OPEN" "access.open"
  "SLUICE_CLUSTER__BIND" "bindAddress and ports.internal"
  "SLUICE_CLUSTER__PEERS" "replicas and cluster.contacts"
  "SLUICE_CLUSTER__ID" "cluster.id"
  "SLUICE_CLUSTER__DATA_DIR" "persistence"
  "SLUICE_CLUSTER__SECRET" "cluster.existingSecret"
  "SLUICE_CLUSTER__SECRET_FILE" "cluster.existingSecret"
-}}
{{- range .Values.extraEnv -}}
{{- if hasKey $instead .name -}}
{{- $wrong = append $wrong (printf "extraEnv adds the variable %s, which overrides what the chart writes into the configuration file: use %s" .name (get $instead .name)) -}}
{{- end -}}
{{- end -}}
{{- toJson $wrong -}}
{{- end -}}

{{/* Properties that Sluice sets itself, for consumers and for producers, as in docs/reference/configuration.md. */}}
{{- define "sluice.ownedProperties" -}}
consumer:
  bootstrap.servers: "is set by kafka.bootstrap_servers"
  metadata.broker.list: "is set by kafka.bootstrap_servers"
  group.id: "is set by the session's group_id"
  group.instance.id: "is set by the session's consumer_id"
  group.protocol: "must stay classic: a node takes a session over as a static member"
  group.remote.assignor: "belongs to the new group protocol, which sessions do not use"
  partition.assignment.strategy: "is set by kafka.assignment_strategy and the session's assignment_strategy"
  client.id: "is set by the session's client_id"
  enable.auto.offset.store: "must stay off: a fetched record is not delivered yet"
  enable.partition.eof: "must stay off: Sluice does not use this event"
  allow.auto.create.topics: "must stay off: a consumer must not create topics"
  offset.store.method: "must stay broker: other nodes must find the offsets"
producer:
  bootstrap.servers: "is set by kafka.bootstrap_servers"
  metadata.broker.list: "is set by kafka.bootstrap_servers"
  acks: "must stay all: a response confirms that all in-sync replicas have the record"
  request.required.acks: "must stay all: a response confirms that all in-sync replicas have the record"
  enable.idempotence: "must stay on: a retry must not write a record twice"
  transactional.id: "would let the producers fence each other"
  allow.auto.create.topics: "must stay off: a producer would create a deleted topic again"
{{- end -}}
