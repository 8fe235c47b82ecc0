apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "jindou.selector" . | nindent 6 }}
