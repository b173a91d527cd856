{{/* The pods. Any change here restarts the nodes. */}}
{{- define "sluice.pod" -}}
{{- $name := include "sluice.fullname" . -}}
{{- $kafka := .Values.kafka -}}
{{- $preStop := include "sluice.preStopSeconds" . | int -}}
{{- /* A node that listens on :: accepts no IPv4. */ -}}
{{- $loopback := eq .Values.bindAddress "::" | ternary "[::1]" "127.0.0.1" -}}
metadata:
  labels:
    {{- include "sluice.nodeLabels" . | nindent 4 }}
    {{- with merge (dict) .Values.podLabels .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    # Without `peers`: a running node does not need a new list, so a change of `replicas` restarts no
    # node.
    checksum/config: {{ regexReplaceAll "(?m)^peers = .*$" (include "sluice.config" .) "" | sha256sum }}
    kubectl.kubernetes.io/default-container: sluice
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ include "sluice.serviceAccountName" . }}
  automountServiceAccountToken: {{ default false .Values.access.serviceAccountToken }}
  # Otherwise Kubernetes adds variables for Services that begin with SLUICE_ too.
  enableServiceLinks: false
  {{- with include "sluice.optionalFields" (list .Values
    "imagePullSecrets" "priorityClassName" "runtimeClassName" "schedulerName"
    "affinity" "nodeSelector" "tolerations" "hostAliases" "dnsPolicy" "dnsConfig") }}
  {{- . | nindent 2 }}
  {{- end }}
  terminationGracePeriodSeconds: {{ include "sluice.gracePeriod" . }}
  securityContext:
    {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- with .Values.initContainers }}
  initContainers:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: sluice
      image: {{ include "sluice.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args: [serve, --config, /etc/sluice/config/sluice.toml]
      # `kubectl describe` then shows why a node has exited, such as a mistake in its configuration.
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        {{- toYaml .Values.securityContext | nindent 8 }}
      ports:
        - {name: http, containerPort: {{ int .Values.ports.client }}, protocol: TCP}
        - {name: admin, containerPort: {{ int .Values.ports.admin }}, protocol: TCP}
        - {name: internal, containerPort: {{ int .Values.ports.internal }}, protocol: TCP}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: SLUICE_CLUSTER__NODE_NAME
          value: $(POD_NAME)
        - name: SLUICE_CLUSTER__ADVERTISE
          value: $(POD_NAME).{{ include "sluice.domain" . }}:{{ int .Values.ports.internal }}
        - name: SLUICE_CLUSTER__ADVERTISE_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        # Commands that run through `kubectl exec` inherit these, and so reach the node and can repair queues.
        - name: SLUICE_ADMIN_URL
          value: {{ if .Values.tls.admin.secret }}https{{ else }}http{{ end }}://{{ $loopback }}:{{ int .Values.ports.admin }}
        - name: SLUICE_ADMIN__TOKEN_FILE
          value: /var/lib/sluice/admin-token
        {{- with include "sluice.portTls" (dict "values" .Values "port" "admin") | fromJson }}
        - name: SLUICE_ADMIN__TLS__CERT_FILE
          value: {{ .cert_file }}
        {{- if eq (get . "client_certificates") "required" }}
        - name: SLUICE_CLIENT_CERT_FILE
          value: {{ .cert_file }}
        - name: SLUICE_CLIENT_KEY_FILE
          value: {{ .key_file }}
        {{- end }}
        {{- end }}
        - name: SLUICE_LOG_FORMAT
          value: {{ .Values.log.format }}
        {{- with .Values.log.filter }}
        - name: SLUICE_LOG
          value: {{ . | quote }}
        {{- end }}
        {{- if not (hasKey $kafka.properties "client.rack") }}
        # Kubernetes 1.35 and newer copy this label from the machine. Without it, the variable is empty,
        # which is the default of the property.
        - name: {{ include "sluice.propertyVariable" "client.rack" }}
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        {{- end }}
        {{- if and $kafka.sasl.existingSecret $kafka.sasl.username }}
        - name: {{ include "sluice.propertyVariable" "sasl.username" }}
          value: {{ $kafka.sasl.username | quote }}
        {{- end }}
        {{- range $property, $secret := $kafka.secretProperties }}
        - name: {{ include "sluice.propertyVariable" $property }}
          valueFrom:
            secretKeyRef:
              name: {{ $secret.name }}
              key: {{ $secret.key }}
        {{- end }}
        {{- with .Values.schemaRegistry }}
        {{- if .basicSecret }}
        - name: SLUICE_SCHEMA_REGISTRY__USERNAME
          valueFrom:
            secretKeyRef:
              name: {{ .basicSecret }}
              key: {{ .usernameKey }}
        - name: SLUICE_SCHEMA_REGISTRY__PASSWORD
          valueFrom:
            secretKeyRef:
              name: {{ .basicSecret }}
              key: {{ .passwordKey }}
        {{- end }}
        {{- if .tokenSecret }}
        - name: SLUICE_SCHEMA_REGISTRY__TOKEN
          valueFrom:
            secretKeyRef:
              name: {{ .tokenSecret }}
              key: {{ .tokenKey }}
        {{- end }}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.extraEnvFrom }}
      envFrom:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $probe := list "startup" "liveness" "readiness" }}
      {{ $probe }}Probe:
        httpGet:
          path: {{ eq $probe "readiness" | ternary "/readyz" "/livez" }}
          {{- include "sluice.probePort" $ | nindent 10 }}
        {{- toYaml (get $.Values.probes $probe) | nindent 8 }}
      {{- end }}
      {{- if $preStop }}
      lifecycle:
        preStop:
          # Needs no shell in the image. After SIGTERM the node still serves requests for drain.linger.
          sleep:
            seconds: {{ $preStop }}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/sluice}
        - {name: config, mountPath: /etc/sluice/config, readOnly: true}
        - {name: cluster, mountPath: /etc/sluice/cluster, readOnly: true}
        {{- if include "sluice.hasAccessFile" . }}
        # Mounts a folder, because Kubernetes never updates a file that is mounted with `subPath`.
        - {name: access, mountPath: /etc/sluice/access, readOnly: true}
        - {name: credentials, mountPath: /etc/sluice/credentials, readOnly: true}
        {{- end }}
        {{- if .Values.push.existingSecret }}
        - {name: push, mountPath: /etc/sluice/push, readOnly: true}
        {{- end }}
        {{- range $volume, $_ := include "sluice.tlsVolumes" . | fromJson }}
        - {name: tls-{{ $volume }}, mountPath: /etc/sluice/tls/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- if $kafka.sasl.existingSecret }}
        - {name: kafka-sasl, mountPath: /etc/sluice/kafka-sasl, readOnly: true}
        {{- end }}
        {{- with $kafka.tls }}
        {{- if .caSecret }}
        - {name: kafka-ca, mountPath: /etc/sluice/kafka-ca, readOnly: true}
        {{- end }}
        {{- if .clientSecret }}
        - {name: kafka-client, mountPath: /etc/sluice/kafka-client, readOnly: true}
        {{- end }}
        {{- end }}
        {{- with .Values.schemaRegistry }}
        {{- if .caSecret }}
        - {name: schema-registry-ca, mountPath: /etc/sluice/schema-registry-ca, readOnly: true}
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    - name: config
      configMap:
        name: {{ $name }}
    - name: cluster
      secret:
        secretName: {{ include "sluice.clusterSecretName" . }}
        defaultMode: 0440
        items:
          - {key: {{ .Values.cluster.secretKey }}, path: secret}
    {{- if include "sluice.hasAccessFile" . }}
    # Mounted before it exists, so that even the first Kafka user restarts no node.
    - name: credentials
      secret:
        secretName: {{ default (printf "%s-credentials" $name) .Values.access.credentialsSecret }}
        defaultMode: 0440
        optional: true
    {{- end }}
    {{- with .Values.push.existingSecret }}
    - name: push
      secret:
        secretName: {{ . }}
        defaultMode: 0440
    {{- end }}
    {{- range $volume, $secret := include "sluice.tlsVolumes" . | fromJson }}
    - name: tls-{{ $volume }}
      secret:
        secretName: {{ $secret }}
        defaultMode: 0440
    {{- end }}
    {{- with .Values.access }}
    {{- if .existingSecret }}
    - name: access
      secret:
        secretName: {{ .existingSecret }}
        defaultMode: 0440
        items:
          - {key: {{ .key }}, path: access.toml}
    {{- else if or .rules .existingConfigMap }}
    - name: access
      configMap:
        name: {{ default (printf "%s-access" $name) .existingConfigMap }}
        items:
          - {key: {{ .key }}, path: access.toml}
    {{- end }}
    {{- end }}
    {{- with $kafka.sasl }}
    {{- if .existingSecret }}
    - name: kafka-sasl
      secret:
        secretName: {{ .existingSecret }}
        defaultMode: 0440
        items:
          - {key: {{ .passwordKey }}, path: password}
          {{- if not .username }}
          - {key: {{ .usernameKey }}, path: username}
          {{- end }}
    {{- end }}
    {{- end }}
    {{- with $kafka.tls }}
    {{- if .caSecret }}
    - name: kafka-ca
      secret:
        secretName: {{ .caSecret }}
        defaultMode: 0440
        items:
          - {key: {{ .caKey }}, path: ca.crt}
    {{- end }}
    {{- if .clientSecret }}
    - name: kafka-client
      secret:
        secretName: {{ .clientSecret }}
        defaultMode: 0440
        items:
          - {key: {{ .certKey }}, path: tls.crt}
          - {key: {{ .keyKey }}, path: tls.key}
    {{- end }}
    {{- end }}
    {{- with .Values.schemaRegistry }}
    {{- if .caSecret }}
    - name: schema-registry-ca
      secret:
        secretName: {{ .caSecret }}
        defaultMode: 0440
        items:
          - {key: {{ .caKey }}, path: ca.crt}
    {{- end }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  topologySpreadConstraints:
    {{- if .Values.topologySpreadConstraints }}
    {{- toYaml .Values.topologySpreadConstraints | nindent 4 }}
    {{- else }}
    {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - maxSkew: 1
      topologyKey: {{ . }}
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "sluice.nodeLabels" $ | nindent 10 }}
    {{- end }}
    {{- end }}
{{- end -}}

{{/* If this hash changes, an upgrade restarts the nodes. */}}
{{- define "sluice.podHash" -}}
{{- include "sluice.pod" . | fromYaml | toJson | sha256sum -}}
{{- end -}}
