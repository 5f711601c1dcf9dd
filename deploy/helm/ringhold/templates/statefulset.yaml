{{- $name := include "ringhold.name" . }}
{{- $peers := include "ringhold.peers" . }}
{{- $backups := ternary dict .Values.backups (not (.Values.backups).enabled) }}
{{- $ports := include "ringhold.clientPorts" . | fromYamlArray }}
{{- $needsTmp := true }}
{{- range .Values.extraVolumeMounts }}
{{- if eq (clean (toString .mountPath)) "/tmp" }}{{ $needsTmp = false }}{{ end }}
{{- end }}
{{- include "ringhold.check" . }}
{{- $fields := pick .Values.AsMap "priorityClassName" "runtimeClassName" "serviceAccountName" "initContainers" }}
{{- if (.Values.primaryService).database }}
{{- $sidecar := include "ringhold.primarySidecar" . | fromYaml }}
{{- $_ := set $fields "initContainers" (append (.Values.initContainers | default list) $sidecar) }}
{{- $_ = set $fields "serviceAccountName" (include "ringhold.primaryAccount" .) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
  {{- /* `helm template` and Argo CD do not show the notes. */}}
  {{- with include "ringhold.snapshotWarning" . }}
  annotations:
    ringhold/warning: {{ quote . }}
  {{- end }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-peers
  # With OrderedReady, the first pod would wait for a quorum that never starts.
  podManagementPolicy: Parallel
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "ringhold.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringhold.selector" . | nindent 8 }}
        {{- with merge (dict) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- range $field := list "priorityClassName" "runtimeClassName" "serviceAccountName" "initContainers" }}
      {{- with get $fields $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      securityContext: {{ include "ringhold.context" (dict "root" . "name" "podSecurityContext") }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        {{- $selector := dict "matchLabels" (include "ringhold.selector" $ | fromYaml) }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $selector) | toJson }}
        {{- else }}
        - topologyKey: {{ .Values.zones.label | quote }}
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              {{- include "ringhold.selector" . | nindent 14 }}
        {{- end }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "ringhold.selector" . | nindent 20 }}
        {{- end }}
      containers:
        - name: ringhold
          image: {{ include "ringhold.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Flags override the variables below.
          args:
            - serve
            {{- range $flag, $value := .Values.settings }}
            - {{ printf "--%s=%s" $flag (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
            {{- end }}
          envFrom:
            - configMapRef: { name: {{ $name }} }
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          env:
            {{- $env := include "ringhold.env" . }}
            {{- $env | nindent 12 }}
            {{- range $extra := .Values.extraEnv }}
            {{- range fromYamlArray $env }}
            {{- if eq .name $extra.name }}
            {{- fail (printf "remove %s from extraEnv: the chart sets it. Pass its flag to the command instead, or for serve in settings" .name) }}
            {{- end }}
            {{- end }}
            - {{ toJson $extra }}
            {{- end }}
          ports:
            {{- range $ports }}
            - { name: {{ .name }}, containerPort: {{ .port }} }
            {{- if eq .name "http" }}
            - { name: peer, containerPort: 7381 }
            {{- end }}
            {{- end }}
          {{- with include "ringhold.preStop" . }}
          lifecycle:
            preStop:
              {{- . | nindent 14 }}
          {{- end }}
          {{- range $probe, $defaults := include "ringhold.probes" . | fromYaml }}
          {{ $probe }}: {{ mergeOverwrite $defaults (get $.Values $probe | default dict) | toJson }}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "ringhold.context" (dict "root" . "name" "securityContext") }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/ringhold }
            - { name: auth, mountPath: /etc/ringhold/auth, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/ringhold/tls, readOnly: true }
            {{- end }}
            {{- if $backups.existingClaim }}
            - { name: backups, mountPath: /var/backups/ringhold }
            {{- end }}
            {{- if $needsTmp }}
            # `kubectl drain` would refuse a pod with an emptyDir.
            - { name: data, mountPath: /tmp, subPath: tmp }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - name: auth
          secret:
            secretName: {{ required "set auth.secretName to a Secret with the keys `secret` and `passwords`" .Values.auth.secretName | quote }}
            defaultMode: 0440
        {{- with .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with $backups.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
        {{- if (.Values.primaryService).database }}
        - {{ include "ringhold.tokenVolume" . | fromYaml | toJson }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes refuses any change here, so no newer value may add a claim or a label to it.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "ringhold.storageSize" . | quote }}
