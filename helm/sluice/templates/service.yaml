# For clients: the client port of the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sluice.fullname" . }}
  labels:
    {{- include "sluice.labelsWith" (list . .Values.service.labels) | nindent 4 }}
    app.kubernetes.io/component: client
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "sluice.optionalFields" (list .Values.service
    "type" "internalTrafficPolicy" "trafficDistribution" "externalTrafficPolicy"
    "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges") | nindent 2 }}
  selector:
    {{- include "sluice.nodeLabels" . | nindent 4 }}
  ports:
    - name: http
      port: {{ include "sluice.servicePort" . }}
      {{- with .Values.service.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
      targetPort: http
      protocol: TCP
      appProtocol: {{ include "sluice.scheme" . }}
