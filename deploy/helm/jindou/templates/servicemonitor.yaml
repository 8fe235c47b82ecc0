{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "jindou.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ include "jindou.secretName" . }}
          key: {{ required "serviceMonitor requires secret.files.WK_METRICS_TOKEN_FILE" .Values.secret.files.WK_METRICS_TOKEN_FILE | quote }}
      relabelings:
        # One job per cluster, because alerts aggregate by job.
        - targetLabel: job
          replacement: {{ include "jindou.job" . }}
        # Unlike the address, the name survives a restart.
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
        - targetLabel: id
          sourceLabels: [__meta_kubernetes_pod_label_apps_kubernetes_io_pod_index]
{{- end }}
