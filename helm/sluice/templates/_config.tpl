{{/* The configuration file. */}}

{{/* One TOML value. Helm reads numbers in values.yaml as floats, but the keys need integers. */}}
{{- define "sluice.toml.value" -}}
{{- if kindIs "slice" . -}}
{{- $items := list -}}
{{- range . -}}{{- $items = append $items (include "sluice.toml.value" .) -}}{{- end -}}
[{{ join ", " $items }}]
{{- else if kindIs "map" . -}}
{{- $items := list -}}
{{- range $key, $value := . -}}{{- $items = append $items (printf "%s = %s" $key (include "sluice.toml.value" $value)) -}}{{- end -}}
{ {{- join ", " $items -}} }
{{- else if kindIs "string" . -}}
{{ toRawJson . }}
{{- else if kindIs "bool" . -}}
{{ . }}
{{- else if eq (float64 .) (float64 (int64 .)) -}}
{{ int64 . }}
{{- else -}}
{{ . }}
{{- end -}}
{{- end -}}

{{/* The keys of a section. */}}
{{- define "sluice.toml.keys" -}}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ if regexMatch "^[A-Za-z0-9_-]+$" $key }}{{ $key }}{{ else }}{{ toRawJson $key }}{{ end }} = {{ include "sluice.toml.value" $value }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "sluice.bind" -}}
{{- $host := contains ":" .host | ternary (printf "[%s]" .host) .host -}}
{{ $host }}:{{ int .port }}
{{- end -}}

{{/* librdkafka properties from `kafka.sasl` and `kafka.tls`. `kafka.properties` overrides them. */}}
{{- define "sluice.kafkaProperties" -}}
{{- $sasl := .Values.kafka.sasl -}}
{{- $tls := .Values.kafka.tls -}}
{{- $properties := dict -}}
{{- $protocol := printf "%s%s" (ternary "SASL_" "" (ne $sasl.mechanism "")) (ternary "SSL" "PLAINTEXT" $tls.enabled) -}}
{{- if ne $protocol "PLAINTEXT" -}}
{{- $_ := set $properties "security.protocol" $protocol -}}
{{- end -}}
{{- if $sasl.mechanism -}}
{{- $_ := set $properties "sasl.mechanisms" $sasl.mechanism -}}
{{- end -}}
{{- if $tls.enabled -}}
{{- if $tls.caSecret -}}
{{- $_ := set $properties "ssl.ca.location" "/etc/sluice/kafka-ca/ca.crt" -}}
{{- end -}}
{{- if $tls.clientSecret -}}
{{- $_ := set $properties "ssl.certificate.location" "/etc/sluice/kafka-client/tls.crt" -}}
{{- $_ := set $properties "ssl.key.location" "/etc/sluice/kafka-client/tls.key" -}}
{{- end -}}
{{- end -}}
{{- toJson (merge dict .Values.kafka.properties $properties) -}}
{{- end -}}

{{/* The host names that the client port accepts without access control, as JSON. */}}
{{- define "sluice.clientHosts" -}}
{{- $values := .Values -}}
{{- $service := include "sluice.fullname" . -}}
{{- $inNamespace := printf "%s.%s" $service .Release.Namespace -}}
{{- $hosts := list $service $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.svc.%s" $inNamespace $values.cluster.domain) -}}
{{- if $values.ingress.enabled -}}
{{- $hosts = concat $hosts $values.ingress.hosts -}}
{{- end -}}
{{- if $values.httpRoute.enabled -}}
{{- $hosts = concat $hosts $values.httpRoute.hostnames -}}
{{- end -}}
{{- concat $hosts (dig "http" "allowed_hosts" (list) $values.config) | uniq | toJson -}}
{{- end -}}

{{/* The same for the admin port: the names of the pods. */}}
{{- define "sluice.adminHosts" -}}
{{- $short := printf "*.%s.%s.svc" (include "sluice.internalName" .) .Release.Namespace -}}
{{- $hosts := list $short (printf "*.%s" (include "sluice.domain" .)) -}}
{{- concat $hosts (dig "admin" "allowed_hosts" (list) .Values.config) | uniq | toJson -}}
{{- end -}}

{{- define "sluice.config" -}}
{{- $values := .Values -}}
{{- $address := $values.bindAddress -}}
{{- $peers := list -}}
{{- range $ordinal := until (include "sluice.contacts" . | int) -}}
{{- $pod := printf "%s-%d" (include "sluice.fullname" $) $ordinal -}}
{{- $peers = append $peers (printf "%s.%s:%d" $pod (include "sluice.domain" $) (int $values.ports.internal)) -}}
{{- end -}}
{{- $http := dict "bind" (list (include "sluice.bind" (dict "host" $address "port" $values.ports.client))) -}}
{{- $admin := dict "bind" (include "sluice.bind" (dict "host" $address "port" $values.ports.admin)) -}}
{{- $cluster := dict
  "id" (include "sluice.clusterId" .)
  "bind" (include "sluice.bind" (dict "host" $address "port" $values.ports.internal))
  "peers" $peers
  "data_dir" "/var/lib/sluice"
  "secret_file" "/etc/sluice/cluster/secret" -}}
{{- $kafka := dict "bootstrap_servers" (include "sluice.bootstrapServers" . | fromJsonArray) -}}
{{- with $values.kafka.assignmentStrategy -}}
{{- $_ := set $kafka "assignment_strategy" . -}}
{{- end -}}
{{- /* Unlike variables, files follow the changes of their Secret. */ -}}
{{- if $values.kafka.sasl.existingSecret -}}
{{- $_ := set $kafka "password_file" "/etc/sluice/kafka-sasl/password" -}}
{{- if not $values.kafka.sasl.username -}}
{{- $_ := set $kafka "username_file" "/etc/sluice/kafka-sasl/username" -}}
{{- end -}}
{{- end -}}
{{- $registry := dict -}}
{{- with $values.schemaRegistry -}}
{{- if .url -}}
{{- $_ := set $registry "url" .url -}}
{{- end -}}
{{- if .caSecret -}}
{{- $_ := set $registry "ca_file" "/etc/sluice/schema-registry-ca/ca.crt" -}}
{{- end -}}
{{- end -}}
{{- $ofPort := dict "client" $http "admin" $admin "internal" $cluster -}}
{{- range $port, $section := $ofPort -}}
{{- with include "sluice.portTls" (dict "values" $values "port" $port) | fromJson -}}
{{- $_ := set $section "tls" . -}}
{{- end -}}
{{- end -}}
{{- $access := dict -}}
{{- if include "sluice.hasAccessFile" . -}}
{{- $_ := set $access "file" "/etc/sluice/access/access.toml" -}}
{{- end -}}
{{- if $values.access.open -}}
{{- $_ := set $access "open" true -}}
{{- $_ := set $http "allowed_hosts" (include "sluice.clientHosts" . | fromJsonArray) -}}
{{- end -}}
{{- if $values.access.kafka_logins -}}
{{- $_ := set $access "kafka_logins" true -}}
{{- end -}}
{{- if or $values.access.open (not (include "sluice.hasAccessFile" .)) -}}
{{- $_ := set $admin "allowed_hosts" (include "sluice.adminHosts" . | fromJsonArray) -}}
{{- end -}}
{{- $push := dict -}}
{{- if $values.push.existingSecret -}}
{{- $_ := set $push "secrets_dir" "/etc/sluice/push" -}}
{{- end -}}
{{- $sections := merge
  (dict "http" $http "access" $access "admin" $admin "cluster" $cluster "kafka" $kafka "push" $push "schema_registry" $registry)
  (deepCopy $values.config) -}}
{{- with dig "limits" "memory" "" (default dict $values.resources) -}}
{{- $sections = merge $sections (dict "limits" (dict "memory_bytes" (include "sluice.bytes" . | int64))) -}}
{{- end -}}
{{- range $section, $keys := $sections }}
{{- if $keys }}
[{{ $section }}]
{{- include "sluice.toml.keys" $keys }}
{{ end }}
{{- end }}
{{- $properties := dict
  "properties" (include "sluice.kafkaProperties" . | fromJson)
  "consumer" $values.kafka.consumer
  "producer" $values.kafka.producer }}
{{- range $section, $keys := $properties }}
{{- if $keys }}
[kafka.{{ $section }}]
{{- include "sluice.toml.keys" $keys }}
{{ end }}
{{- end }}
{{- end -}}
