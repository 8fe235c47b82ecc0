apiVersion: v1
kind: Service
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "jindou.selector" . | nindent 4 }}
  ports:
    - { name: tcp, port: 5100, targetPort: tcp }
    - { name: websocket, port: 5200, targetPort: websocket }
    {{- if (.Values.clientApi).enabled }}
    - { name: client-api, port: 5002, targetPort: client-api }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "jindou.name" . }}-api
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "jindou.selector" . | nindent 4 }}
  ports:
    - { name: api, port: 5001, targetPort: api }
    - { name: manager, port: 5300, targetPort: manager }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "jindou.name" . }}-peers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "jindou.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 11110, targetPort: cluster }
    - { name: metrics, port: 5300, targetPort: manager }
