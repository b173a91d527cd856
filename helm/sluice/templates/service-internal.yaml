# DNS names for all nodes, ready or not: nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sluice.internalName" . }}
  labels:
    {{- include "sluice.labels" . | nindent 4 }}
    app.kubernetes.io/component: internal
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "sluice.nodeLabels" . | nindent 4 }}
  ports:
    - name: internal
      port: {{ int .Values.ports.internal }}
      targetPort: internal
      protocol: TCP
      appProtocol: tcp
    - name: admin
      port: {{ int .Values.ports.admin }}
      targetPort: admin
      protocol: TCP
      appProtocol: {{ empty .Values.tls.admin.secret | ternary "http" "https" }}
