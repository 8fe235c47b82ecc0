{{- /* Rejects values that the schema cannot check. Renders nothing. */}}
{{- $name := include "jindou.name" . }}
{{- $replicas := int .Values.replicas }}

{{- /* The revision label of a pod appends 11 characters, and has a limit of 63. */}}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %s is longer than 52 characters: use a shorter release name" $name) }}
{{- end }}

{{- if not .Values.secret.files.WK_MANAGERTOKEN_FILE }}
{{- fail "secret.files.WK_MANAGERTOKEN_FILE is required by the readiness probe" }}
{{- end }}

{{- if and (ne .Values.service.type "ClusterIP") (not .Values.tls.clientSecret) (not .Values.config.clientTls) }}
{{- fail "the Service would expose plaintext ports: set tls.clientSecret, or config.clientTls=gateway if the load balancer terminates TLS" }}
{{- end }}

{{- if and (.Values.clientApi).enabled (kindIs "invalid" ((.Values.config).clientApi).deviceFlags) }}
{{- fail "clientApi.enabled requires config.clientApi.deviceFlags: list the device flags whose credentials it accepts" }}
{{- end }}

{{- /* Every pod with an empty volume would become a separate cluster. */}}
{{- if and .Values.restore.from (ne $replicas 1) }}
{{- fail "restore.from requires replicas=1: clear it before adding nodes" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range $id := untilStep (int (add1 $replicas)) (int (add1 .spec.replicas)) 1 }}
{{- if not (has (toString $id) (toStrings $.Values.removedNodes)) }}
{{- fail (printf "replicas=%d would stop node %d: run `jindou cluster remove %d` first, then list it in removedNodes" $replicas $id $id) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A leftover entry would disable the check above. */}}
{{- range .Values.removedNodes }}
{{- if le (int .) $replicas }}
{{- fail (printf "replicas=%d includes removed node %d: delete its volume claim and take it out of removedNodes" $replicas (int .)) }}
{{- end }}
{{- end }}
