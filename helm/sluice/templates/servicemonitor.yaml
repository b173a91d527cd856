{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "sluice.fullname" $ }}
  labels:
    {{- include "sluice.labelsWith" (list $ .labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "sluice.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: internal
  endpoints:
    - {{ include "sluice.scrapeEndpoint" (list $ .) | indent 6 | trim }}
{{- end }}
{{- end }}
