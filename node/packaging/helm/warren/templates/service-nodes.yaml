apiVersion: v1
kind: Service
metadata:
  name: {{ include "warren.name" . }}-nodes
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # No pod is ready before the pods have found each other.
  publishNotReadyAddresses: true
  selector: {{- include "warren.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 25672, targetPort: peer }
    - { name: metrics, port: 15692, targetPort: metrics }
