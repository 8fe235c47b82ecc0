{{- define "jindou.name" -}}
{{ .Release.Name }}{{ if not (contains "jindou" .Release.Name) }}-jindou{{ end }}
{{- end }}

{{- define "jindou.secretName" -}}
{{ .Values.secret.name | default (include "jindou.name" .) | quote }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "jindou.domain" -}}
{{ include "jindou.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The Prometheus job of the nodes. */}}
{{- define "jindou.job" -}}
{{ .Release.Namespace }}/{{ include "jindou.name" . }}
{{- end }}

{{/* Not empty if zones are enabled. `helm upgrade --reuse-values` omits the values that an earlier chart lacked. */}}
{{- define "jindou.usesZones" -}}
{{ if ne (toString (.Values.zones).enabled) "false" }}true{{ end }}
{{- end }}

{{/* topologySpreadConstraints, with one for zones unless they have their own. */}}
{{- define "jindou.spread" -}}
{{- $key := "topology.kubernetes.io/zone" }}
{{- $constraints := .Values.topologySpreadConstraints | default list }}
{{- $isMissing := include "jindou.usesZones" . }}
{{- range $constraints }}
{{- if eq .topologyKey $key }}{{ $isMissing = false }}{{ end }}
{{- end }}
{{- if $isMissing }}
{{- $action := ternary "DoNotSchedule" "ScheduleAnyway" (eq (toString (.Values.zones).required) "true") }}
{{- $pods := dict "matchLabels" (include "jindou.selector" . | fromYaml) }}
{{- $constraints = append $constraints (dict "maxSkew" 1 "topologyKey" $key "whenUnsatisfiable" $action "labelSelector" $pods) }}
{{- end }}
{{- with $constraints }}{{ toYaml . }}{{ end }}
{{- end }}

{{- define "jindou.selector" -}}
app.kubernetes.io/name: jindou
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "jindou.labels" -}}
{{ include "jindou.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* wk.yaml, with the settings that follow from the tls values. */}}
{{- define "jindou.config" -}}
{{- $derived := dict "clientTls" "gateway" }}
{{- if .Values.tls.clientSecret }}
{{- $files := dict "certFile" "/etc/jindou/client-tls/tls.crt" "keyFile" "/etc/jindou/client-tls/tls.key" }}
{{- $derived = dict "clientTls" "own" "wssConfig" $files }}
{{- end }}
{{- if .Values.tls.clusterSecret }}
{{- $dir := "/etc/jindou/cluster-tls/" }}
{{- $files := dict "certFile" (print $dir "tls.crt") "keyFile" (print $dir "tls.key") "caFile" (print $dir "ca.crt") }}
{{- $_ := set $derived "cluster" (dict "tls" $files) }}
{{- end }}
{{- mergeOverwrite $derived .Values.config | toYaml }}
{{- end }}

{{/* The fields that the node and restore containers share. */}}
{{- define "jindou.container" -}}
image: "{{ required "image.repository is required" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [jindou, --config=/etc/jindou/config/wk.yaml]
env:
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  - name: WK_CLUSTER_NODEID
    valueFrom:
      fieldRef:
        fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
  # A reference, so that scaling does not change the template and restart the pods.
  - name: WK_CLUSTER_INITNODES
    valueFrom:
      configMapKeyRef:
        name: {{ include "jindou.name" . }}
        key: init-nodes
  {{- $hasOwnZone := ((.Values.config).cluster).zone }}
  {{- range .Values.extraEnv }}
  {{- if eq .name "WK_CLUSTER_ZONE" }}{{ $hasOwnZone = true }}{{ end }}
  {{- end }}
  {{- if and (include "jindou.usesZones" .) (not $hasOwnZone) }}
  # The API server copies this label from the host when the pod is scheduled. Without it, the value is empty.
  - name: WK_CLUSTER_ZONE
    valueFrom:
      fieldRef:
        fieldPath: metadata.labels['topology.kubernetes.io/zone']
  {{- end }}
  - { name: WK_CLUSTER_SERVERADDR, value: "$(POD_NAME).{{ include "jindou.domain" . }}:11110" }
  - { name: WK_CLUSTER_APIURL, value: "http://$(POD_NAME).{{ include "jindou.domain" . }}:5001" }
  - { name: WK_ADDR, value: ":5100" }
  - { name: WK_WSADDR, value: ":5200" }
  - { name: WK_HTTPADDR, value: ":5001" }
  {{- if (.Values.clientApi).enabled }}
  - { name: WK_CLIENTAPI_ADDR, value: "{{ ternary "https" "http" (eq (include "jindou.config" . | fromYaml).clientTls "own") }}://:5002" }
  {{- end }}
  - { name: WK_MANAGER_ADDR, value: ":5300" }
  - { name: WK_CLUSTER_ADDR, value: ":11110" }
  - { name: WK_ROOTDIR, value: /root/wukongim }
  # The plugin socket is under $HOME.
  - { name: HOME, value: /tmp }
  {{- range $variable, $key := .Values.secret.files }}
  - { name: {{ $variable }}, value: "/etc/jindou/secrets/{{ $key }}" }
  {{- end }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
resources:
  {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - { name: data, mountPath: /root/wukongim }
  - { name: tmp, mountPath: /tmp }
  - { name: config, mountPath: /etc/jindou/config, readOnly: true }
  - { name: secrets, mountPath: /etc/jindou/secrets, readOnly: true }
  {{- if .Values.tls.clientSecret }}
  - { name: client-tls, mountPath: /etc/jindou/client-tls, readOnly: true }
  {{- end }}
  {{- if .Values.tls.clusterSecret }}
  - { name: cluster-tls, mountPath: /etc/jindou/cluster-tls, readOnly: true }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
