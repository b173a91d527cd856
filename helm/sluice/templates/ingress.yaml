{{- if .Values.ingress.enabled }}
{{- $seconds := int .Values.ingress.timeoutSeconds }}
{{- $annotations := dict
  "nginx.ingress.kubernetes.io/proxy-read-timeout" (toString $seconds)
  "nginx.ingress.kubernetes.io/proxy-send-timeout" (toString $seconds)
  "nginx.ingress.kubernetes.io/proxy-body-size" "0"
  "haproxy.org/timeout-server" (printf "%ds" $seconds)
  "haproxy-ingress.github.io/timeout-server" (printf "%ds" $seconds) }}
{{- if .Values.tls.client.secret }}
{{- $annotations = merge $annotations (dict
  "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS"
  "haproxy.org/server-ssl" "true"
  "haproxy-ingress.github.io/secure-backends" "true") }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "sluice.fullname" . }}
  labels:
    {{- include "sluice.labelsWith" (list . .Values.ingress.labels) | nindent 4 }}
  annotations:
    # Timeouts longer than the longest poll. No limit for bodies, because the nodes check their size.
    {{- toYaml (merge dict .Values.ingress.annotations $annotations) | nindent 4 }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: {{ $.Values.ingress.path | quote }}
            pathType: {{ $.Values.ingress.pathType }}
            backend:
              service:
                name: {{ include "sluice.fullname" $ }}
                port:
                  name: http
    {{- end }}
{{- end }}
