{{/* In a dependency, the chart's name is its alias, which can have capital letters and underscores. */}}
{{- define "sluice.name" -}}
{{- default (.Chart.Name | lower | replace "_" "-") .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* The name of most objects, short enough for the suffixes that Kubernetes adds to pod names. */}}
{{- define "sluice.fullname" -}}
{{- $name := include "sluice.name" . -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | replace "." "-" | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | replace "." "-" | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "sluice.internalName" -}}
{{ include "sluice.fullname" . }}-internal
{{- end -}}

{{/* Only labels that never change, because an upgrade cannot change selectors and claims. */}}
{{- define "sluice.selectorLabels" -}}
app.kubernetes.io/name: {{ include "sluice.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "sluice.labels" -}}
{{ include "sluice.labelsWith" (list . dict) }}
{{- end -}}

{{/* The labels of an object, for a list of the root context and labels that override `commonLabels`. */}}
{{- define "sluice.labelsWith" -}}
{{- $root := first . -}}
helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" }}
{{ include "sluice.selectorLabels" $root }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- with merge (dict) (last .) $root.Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Selects the pods of the nodes, but not the pod of `helm test`. */}}
{{- define "sluice.nodeLabels" -}}
{{ include "sluice.selectorLabels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "sluice.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{ default (include "sluice.fullname" .) .Values.serviceAccount.name }}
{{- else -}}
{{ default "default" .Values.serviceAccount.name }}
{{- end -}}
{{- end -}}

{{- define "sluice.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ .repository }}@{{ .digest }}
{{- else -}}
{{ .repository }}:{{ default $.Chart.AppVersion .tag }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The id of the cluster. Nodes with different ids refuse each other. */}}
{{- define "sluice.clusterId" -}}
{{ default (printf "%s.%s" .Release.Namespace .Release.Name) .Values.cluster.id }}
{{- end -}}

{{- define "sluice.clusterSecretName" -}}
{{ default (printf "%s-cluster" (include "sluice.fullname" .)) .Values.cluster.existingSecret }}
{{- end -}}

{{/* "true" if there is an access file, otherwise empty. */}}
{{- define "sluice.hasAccessFile" -}}
{{- with .Values.access -}}
{{- if or .rules .existingSecret .existingConfigMap -}}
true
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The keys of `[http.tls]`, `[admin.tls]` or `[cluster.tls]` as JSON, for a port in `tls`. */}}
{{- define "sluice.portTls" -}}
{{- $port := get .values.tls .port -}}
{{- $keys := dict -}}
{{- if $port.secret -}}
{{- $folder := printf "/etc/sluice/tls/%s" .port -}}
{{- $keys = dict "cert_file" (printf "%s/tls.crt" $folder) "key_file" (printf "%s/tls.key" $folder) -}}
{{- if eq .port "internal" -}}
{{- $_ := set $keys "client_ca_file" (printf "%s/ca.crt" $folder) -}}
{{- with $port.migration -}}
{{- $_ := set $keys "migration" . -}}
{{- end -}}
{{- else if $port.clientCertificates -}}
{{- $_ := set $keys "client_ca_file" (printf "%s%s/ca.crt" $folder (ternary "-ca" "" (ne $port.caSecret ""))) -}}
{{- $_ := set $keys "client_certificates" $port.clientCertificates -}}
{{- end -}}
{{- end -}}
{{- toJson $keys -}}
{{- end -}}

{{/* The TLS mode between the nodes: none, accept, connect or only. */}}
{{- define "sluice.internalTls" -}}
{{ empty .Values.tls.internal.secret | ternary "none" (default "only" .Values.tls.internal.migration) }}
{{- end -}}

{{/* The volumes with certificates, as a JSON object from their names to Secrets. */}}
{{- define "sluice.tlsVolumes" -}}
{{- $volumes := dict -}}
{{- range $name, $port := .Values.tls -}}
{{- if $port.secret -}}
{{- $_ := set $volumes $name $port.secret -}}
{{- if and (get $port "caSecret") $port.clientCertificates -}}
{{- $_ := set $volumes (printf "%s-ca" $name) $port.caSecret -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $volumes -}}
{{- end -}}

{{/*
The port for probes, with its scheme. On the admin port they do not wait behind clients. The kubelet
has no certificate, so a port that requires one is not used.
*/}}
{{- define "sluice.probePort" -}}
{{- $port := eq .Values.tls.admin.clientCertificates "required" | ternary "client" "admin" -}}
port: {{ eq $port "admin" | ternary "admin" "http" }}
{{- if (get .Values.tls $port).secret }}
scheme: HTTPS
{{- end }}
{{- end -}}

{{/* http or https, for the client port. */}}
{{- define "sluice.scheme" -}}
{{ empty .Values.tls.client.secret | ternary "http" "https" }}
{{- end -}}

{{/* The port of the Service for clients. By default, URLs need not name it. */}}
{{- define "sluice.servicePort" -}}
{{ default (empty .Values.tls.client.secret | ternary 80 443) .Values.service.port | int }}
{{- end -}}

{{/* Copies values into a manifest unless they are empty, for a list of a map and the names of its keys. */}}
{{- define "sluice.optionalFields" -}}
{{- $values := first . -}}
{{- $fields := dict -}}
{{- range $name := rest . -}}
{{- with get $values $name -}}
{{- $_ := set $fields $name . -}}
{{- end -}}
{{- end -}}
{{- with $fields -}}
{{ toYaml . }}
{{- end -}}
{{- end -}}

{{/* The endpoint of a ServiceMonitor or PodMonitor, for a list of the root context and the monitor's values. */}}
{{- define "sluice.scrapeEndpoint" -}}
{{- $root := first . -}}
port: admin
path: /metrics
{{ include "sluice.optionalFields" (list (last .) "interval" "scrapeTimeout" "relabelings" "metricRelabelings") }}
{{- with include "sluice.scrapeTls" $root }}
{{ . }}
{{- end }}
{{- with include "sluice.scrapeCredential" $root }}
{{ . }}
{{- end }}
{{- end -}}

{{/* How Prometheus authenticates: fields of an endpoint of a ServiceMonitor or PodMonitor. */}}
{{- define "sluice.scrapeCredential" -}}
{{- with .Values.monitoring.apiKey -}}
{{- if .existingSecret -}}
authorization:
  credentials:
    name: {{ .existingSecret }}
    key: {{ .secretKey }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* How Prometheus connects to the admin port with TLS: further fields of an endpoint. */}}
{{- define "sluice.scrapeTls" -}}
{{- $secret := .Values.tls.admin.secret -}}
{{- if $secret -}}
scheme: https
tlsConfig:
  {{- if .Values.monitoring.tlsConfig }}
  {{- toYaml .Values.monitoring.tlsConfig | nindent 2 }}
  {{- else }}
  ca:
    secret: {name: {{ $secret }}, key: ca.crt}
  serverName: {{ include "sluice.internalName" . }}.{{ .Release.Namespace }}.svc
  {{- end }}
{{- end -}}
{{- end -}}

{{/* The number of nodes at the installation. */}}
{{- define "sluice.replicas" -}}
{{- if .Values.autoscaling.enabled -}}
{{ int .Values.autoscaling.minReplicas }}
{{- else -}}
{{ int .Values.replicas }}
{{- end -}}
{{- end -}}

{{/* The number of nodes in `cluster.peers`: these form a new cluster. */}}
{{- define "sluice.contacts" -}}
{{- default (include "sluice.replicas" .) .Values.cluster.contacts | int -}}
{{- end -}}

{{/* The lease of the nodes, or its default if the values do not set it. */}}
{{- define "sluice.lease" -}}
{{ dig "lease" "3s" .Values.config.cluster }}
{{- end -}}

{{/* The domain of the pods: POD.DOMAIN is the DNS name under which other nodes find a node. */}}
{{- define "sluice.domain" -}}
{{ include "sluice.internalName" . }}.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}

{{/*
The number of nodes now. With the autoscaler it is the present number, even if that is 0. The field
cannot be left out: if an earlier revision had it, Kubernetes would set it to 1.
*/}}
{{- define "sluice.replicasNow" -}}
{{- if .Values.autoscaling.enabled -}}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sluice.fullname" .) | default dict -}}
{{ dig "spec" "replicas" .Values.autoscaling.minReplicas $found | int }}
{{- else -}}
{{ int .Values.replicas }}
{{- end -}}
{{- end -}}

{{/* Converts a duration such as "1min 30s" to milliseconds. */}}
{{- define "sluice.milliseconds" -}}
{{- $units := dict "ms" 1 "s" 1000 "m" 60000 "min" 60000 "h" 3600000 "d" 86400000 -}}
{{- $sum := 0 -}}
{{- range regexFindAll "[0-9]+ *(ms|s|min|m|h|d)" . -1 -}}
{{- $number := regexFind "[1-9][0-9]*" . | int64 -}}
{{- $unit := regexFind "[a-z]+" . -}}
{{- $sum = add $sum (mul $number (get $units $unit)) -}}
{{- end -}}
{{- $sum -}}
{{- end -}}

{{/* Converts a number, or a size such as "16MiB" or "1.5Gi", to bytes. */}}
{{- define "sluice.bytes" -}}
{{- if kindIs "string" . -}}
{{- $units := dict "" 1 "K" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "P" 1000000000000000
  "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 -}}
{{- printf "%.0f" (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[KMGTP]i?" .))) -}}
{{- else -}}
{{- int64 . -}}
{{- end -}}
{{- end -}}

{{/* The seconds of the preStop hook; 0 if Kubernetes does not support it. */}}
{{- define "sluice.preStopSeconds" -}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{ int .Values.preStopSeconds }}
{{- else -}}
0
{{- end -}}
{{- end -}}

{{- define "sluice.gracePeriod" -}}
{{- if .Values.terminationGracePeriodSeconds -}}
{{ int .Values.terminationGracePeriodSeconds }}
{{- else -}}
{{- $drain := include "sluice.milliseconds" .Values.config.drain.timeout | int -}}
{{ add (include "sluice.preStopSeconds" . | int) (div (add $drain 999) 1000) 5 }}
{{- end -}}
{{- end -}}

{{/* The addresses of brokers as a JSON list. The value can also be a string with commas. */}}
{{- define "sluice.bootstrapServers" -}}
{{- $servers := .Values.kafka.bootstrapServers -}}
{{- if kindIs "string" $servers -}}
{{- $servers = regexSplit " *, *" (trim $servers) -1 -}}
{{- end -}}
{{- toJson $servers -}}
{{- end -}}

{{/* The name of the environment variable for a librdkafka property. */}}
{{- define "sluice.propertyVariable" -}}
SLUICE_KAFKA__PROPERTIES__{{ . | upper | replace "." "_" }}
{{- end -}}
