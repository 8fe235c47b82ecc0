apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
data:
  init-nodes: >-
    {{- range until (int .Values.replicas) }}
    {{ add1 . }}@{{ include "jindou.name" $ }}-{{ add1 . }}.{{ include "jindou.domain" $ }}
    {{- end }}
  wk.yaml: |
    {{- include "jindou.config" . | nindent 4 }}
  ready.sh: |
    {{- .Files.Get "files/ready.sh" | replace "\r" "" | nindent 4 }}
