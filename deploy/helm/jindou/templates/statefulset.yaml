apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "jindou.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "jindou.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "jindou.name" . }}-peers
  # The ordinal is the node ID, which cannot be 0.
  ordinals:
    start: 1
  # No pod is ready until its peers are running.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
  selector:
    matchLabels:
      {{- include "jindou.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "jindou.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "jindou.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          {{- toYaml .Values.seccompProfile | nindent 10 }}
      {{- $pods := dict "matchLabels" (include "jindou.selector" . | fromYaml) }}
      {{- $term := dict "labelSelector" $pods "topologyKey" .Values.antiAffinity.topologyKey }}
      affinity:
        podAntiAffinity:
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- toYaml $term | nindent 16 }}
          {{- end }}
      {{- with include "jindou.spread" . }}
      topologySpreadConstraints:
        {{- . | nindent 8 }}
      {{- end }}
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{- dict $field $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.restore.from }}
      initContainers:
        - name: restore
          {{- include "jindou.container" . | nindent 10 }}
          args: {{ concat (list "restore" "--if-empty" "--from" .Values.restore.from) .Values.restore.args | toJson }}
      {{- end }}
      containers:
        - name: jindou
          {{- include "jindou.container" . | nindent 10 }}
          ports:
            - { name: tcp, containerPort: 5100 }
            - { name: websocket, containerPort: 5200 }
            {{- if (.Values.clientApi).enabled }}
            - { name: client-api, containerPort: 5002 }
            {{- end }}
            - { name: api, containerPort: 5001 }
            - { name: manager, containerPort: 5300 }
            - { name: cluster, containerPort: 11110 }
          startupProbe:
            httpGet: { path: /healthz, port: api }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div .Values.startupTimeoutSeconds 2 }}
          livenessProbe:
            httpGet: { path: /healthz, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [sh, /etc/jindou/config/ready.sh]
            periodSeconds: 3
            timeoutSeconds: 10
            failureThreshold: 3
          lifecycle:
            # Keep serving until the Services stop routing to this pod.
            preStop:
              exec:
                command: [sleep, "5"]
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap:
            name: {{ include "jindou.name" . }}
        - name: secrets
          secret:
            secretName: {{ include "jindou.secretName" . }}
            defaultMode: 0440
        {{- range $volume, $secret := dict "client-tls" .Values.tls.clientSecret "cluster-tls" .Values.tls.clusterSecret }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret:
            secretName: {{ $secret | quote }}
            defaultMode: 0440
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
