{{- if .Values.httpRoute.enabled }}
{{- $timeout := printf "%ds" (int .Values.httpRoute.timeoutSeconds) }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ include "sluice.fullname" . }}
  labels:
    {{- include "sluice.labelsWith" (list . .Values.httpRoute.labels) | nindent 4 }}
  {{- with .Values.httpRoute.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs:
    {{- toYaml .Values.httpRoute.parentRefs | nindent 4 }}
  {{- with .Values.httpRoute.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - matches:
        - path: {type: PathPrefix, value: {{ .Values.httpRoute.path | quote }}}
      {{- with .Values.httpRoute.filters }}
      filters:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      # Longer than the longest poll.
      timeouts:
        request: {{ $timeout }}
        backendRequest: {{ $timeout }}
      backendRefs:
        - name: {{ include "sluice.fullname" . }}
          port: {{ include "sluice.servicePort" . }}
{{- end }}
