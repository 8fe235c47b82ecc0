{{- $options := .Values.prometheusRule | default dict }}
{{- if $options.enabled }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "prometheusRule.enabled requires serviceMonitor.enabled" }}
{{- end }}
{{- /* Every selector is limited to this release, so that two releases do not raise each other's alerts. */}}
{{- $scope := printf "job=%q,namespace=%q" (include "jindou.job" .) .Release.Namespace }}
{{- $omit := $options.omit | default list }}
{{- $unknown := $omit }}
{{- $groups := list }}
{{- range (.Files.Get "files/alerts.yml" | fromYaml).groups }}
{{- $rules := list }}
{{- range .rules }}
{{- $unknown = without $unknown .alert }}
{{- if not (has .alert $omit) }}
{{- $expr := regexReplaceAll "job=~\"[^\"]*\"" .expr $scope }}
{{- $expr = regexReplaceAll "(jindou_\\w+)\\{" $expr (printf "${1}{%s," $scope) }}
{{- $expr = regexReplaceAll "(jindou_\\w+)([^\\w{]|$)" $expr (printf "${1}{%s}${2}" $scope) }}
{{- $_ := set . "expr" ($expr | replace "by (job)" "by (job, namespace)") }}
{{- if $options.runbookPrefix }}
{{- $_ = set .annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" $options.runbookPrefix) .annotations.runbook_url) }}
{{- end }}
{{- $rules = append $rules . }}
{{- end }}
{{- end }}
{{- if $rules }}{{ $groups = append $groups (dict "name" .name "rules" $rules) }}{{ end }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "prometheusRule.omit: no alert is named %s" (join ", " .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
    {{- with $options.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
