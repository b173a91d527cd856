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
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: smoke
      image: {{ .Values.test.image | quote }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      env:
        - name: URL
          value: {{ include "sluice.scheme" . }}://{{ include "sluice.fullname" . }}:{{ include "sluice.servicePort" . }}
      command: [sh, -euc]
      args:
        - |
          # More requests than nodes, so that each node probably gets one.
          for i in 1 2 3 4 5 6 7 8 9; do
            ready=$(wget -q --no-check-certificate -T 10 -O - "$URL/readyz")
            echo "$ready"
            case "$ready" in
              *'"kafka":"ok"'*) ;;
              *) echo "this node cannot reach Kafka: check kafka.bootstrapServers"; exit 1 ;;
            esac
          done
          wget -q --no-check-certificate -T 10 -O /dev/null "$URL/openapi.json"
{{- end }}
