{{- /* The pod of this test has no certificate. */}}
{{- if ne .Values.tls.client.clientCertificates "required" }}
# `helm test` checks that the Service has ready nodes, and that they reach Kafka.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "sluice.fullname" . }}-smoke
  labels:
    {{- include "sluice.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- /* The image may run only on the machines of the nodes. */}}
  {{- with include "sluice.optionalFields" (list .Values "imagePullSecrets" "nodeSelector" "tolerations") }}
  {{- . | nindent 2 }}
  {{- end }}
  securityContext:
    {{- toYaml .Values.podSecurityContext | nindent 4 }}
  containers:
    - name: smoke
      image: {{ include "sluice.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - smoke-test
        - {{ include "sluice.scheme" . }}://{{ include "sluice.fullname" . }}:{{ include "sluice.servicePort" . }}
        {{- if .Values.tls.client.secret }}
        - --server-cert-file=/etc/sluice/tls/client/tls.crt
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        {{- toYaml .Values.securityContext | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
  {{- with .Values.tls.client.secret }}
      volumeMounts:
        - {name: tls-client, mountPath: /etc/sluice/tls/client, readOnly: true}
  volumes:
    # Without the private key.
    - name: tls-client
      secret:
        secretName: {{ . }}
        items:
          - {key: tls.crt, path: tls.crt}
  {{- end }}
{{- end }}
