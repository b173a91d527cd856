{{- with .Values.monitoring.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "sluice.fullname" $ }}
  labels:
    {{- include "sluice.labelsWith" (list $ .labels) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "sluice.nodeLabels" $ | nindent 6 }}
  podMetricsEndpoints:
    - {{ include "sluice.scrapeEndpoint" (list $ .) | indent 6 | trim }}
{{- end }}
{{- end }}
