{{/* Parts of the hooks that run `ringhold cluster resize`. */}}

{{/*
Whether Helm talks to a cluster, and so runs the hooks itself. Even an empty list shows that. It
comes last, because not every role may read it.
*/}}
{{- define "ringhold.isLive" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringhold.name" .) }}true
{{- else if lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" }}true
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true
{{- end -}}
{{- end -}}

{{/* The number of nodes of the installed release, even if it is stopped. Empty if Helm sees none. */}}
{{- define "ringhold.installedNodes" -}}
{{- $name := include "ringhold.name" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if .spec.replicas -}}
{{- int .spec.replicas -}}
{{- else -}}
{{- dig "data" "CHART_NODES" "" (lookup "v1" "ConfigMap" $.Release.Namespace $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
The number of nodes that the cluster has after this change. A stop keeps that number, because a
start with fewer nodes would skip their drain.
*/}}
{{- define "ringhold.nodes" -}}
{{- if .Values.nodes -}}
{{- int .Values.nodes -}}
{{- else -}}
{{- include "ringhold.installedNodes" . | required "nodes=0 only stops an installed release, with `helm upgrade`. With `helm template` or Argo CD, use `kubectl scale --replicas=0`" -}}
{{- end -}}
{{- end -}}

{{/* With settings.standby, an operator adds the nodes. */}}
{{- define "ringhold.resizes" -}}
{{- $isManual := eq (toString (.Values.settings).standby) "true" -}}
{{- $enabled := toString (.Values.resize).enabled -}}
{{- if and (ne $enabled "false") (not $isManual) -}}
{{- if or (eq $enabled "true") (include "ringhold.isLive" .) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/* The name differs from that of the nodes, so that no service or budget selects a hook's pod. */}}
{{- define "ringhold.resizeSelector" -}}
app.kubernetes.io/name: ringhold-resize
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "ringhold.adminPort" -}}
{{- (.Values.settings).admin | default "" | include "ringhold.portsOf" | fromJsonArray | first | default 7380 -}}
{{- end -}}

{{/*
Marks an unfinished change, which may have drained nodes: the first phase leaves this object behind,
and the second deletes it. Any role that can install the chart can read it, unlike a job.
*/}}
{{- define "ringhold.resizeMarker" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ringhold.name" .root }}-resize
  {{- include "ringhold.metadata" (dict "root" .root) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ .phase }}-{{ join (printf ",%s-" .phase) .events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation{{ if eq .phase "post" }},hook-succeeded{{ end }}
{{- end -}}

{{/*
Takes the `root` context, the `phase` (pre or post), the hook's `events`, and the number of nodes
before the change as `from`. Without that number, the pod reads it from the installed ConfigMap.
*/}}
{{- define "ringhold.resizeJob" -}}
{{- $values := .root.Values -}}
{{- $resize := $values.resize | default dict -}}
{{- $name := include "ringhold.name" .root -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ ternary "resize" "resized" (eq .phase "pre") }}
  {{- include "ringhold.metadata" (dict "root" .root) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ .phase }}-{{ join (printf ",%s-" .phase) .events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ $resize.timeoutSeconds | default 3600 | int }}
  # An uninstall does not delete a failed hook.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- $labels := include "ringhold.resizeSelector" .root | fromYaml }}
      labels: {{ merge $labels ($resize.podLabels | default dict) ($values.commonLabels | default dict) | toJson }}
      annotations: {{ $resize.podAnnotations | default dict | toJson }}
    spec:
      restartPolicy: Never
      # A replaced hook must not work against its successor.
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson $values.image.pullSecrets }}
      {{- range $field := list "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" "serviceAccountName" }}
      {{- with get $values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with ($values.affinity).nodeAffinity }}
      affinity: { nodeAffinity: {{ toJson . }} }
      {{- end }}
      securityContext: {{ include "ringhold.context" (dict "root" .root "name" "podSecurityContext") }}
      containers:
        - name: resize
          image: {{ include "ringhold.image" .root }}
          imagePullPolicy: {{ $values.image.pullPolicy }}
          args:
            - cluster
            - resize
            - {{ $values.nodes | int | quote }}
            - --prefix={{ $name }}-
            {{- if eq .phase "post" }}
            - --finish=120
            {{- else }}
            - --if-running
            - --stall-timeout={{ $resize.stallTimeoutSeconds | default 300 | int }}
            {{- if $resize.allowEviction }}
            - --allow-eviction
            {{- end }}
            {{- end }}
          env:
            # The first pod is the only one that never leaves.
            - name: RINGHOLD_ENDPOINT
              value: {{ include "ringhold.httpProtocol" .root }}://{{ $name }}-0.{{ include "ringhold.peers" .root }}:{{ include "ringhold.adminPort" .root }}
            - { name: RINGHOLD_PASSWORD_FILE, value: /etc/ringhold/auth/passwords }
            {{- with $resize.secretName }}
            - name: RINGHOLD_USER
              valueFrom:
                secretKeyRef: { name: {{ quote . }}, key: username, optional: true }
            {{- end }}
            {{- if $values.tls.secretName }}
            - { name: RINGHOLD_TLS_CA_FILE, value: /etc/ringhold/tls/tls.crt }
            {{- end }}
            {{- if .from }}
            - { name: RINGHOLD_RESIZE_FROM, value: {{ quote .from }} }
            {{- else if eq .phase "pre" }}
            - name: RINGHOLD_RESIZE_FROM
              valueFrom:
                configMapKeyRef: { name: {{ $name }}, key: CHART_NODES, optional: true }
            {{- end }}
          {{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "cpu" "500m" "memory" "128Mi") }}
          resources: {{ $resize.resources | default $resources | toJson }}
          securityContext: {{ include "ringhold.context" (dict "root" .root "name" "securityContext") }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: auth, mountPath: /etc/ringhold/auth, readOnly: true }
            {{- if $values.tls.secretName }}
            - { name: tls, mountPath: /etc/ringhold/tls, readOnly: true }
            {{- end }}
      # Argo CD also runs the hook before an installation, when the secrets may not exist yet.
      volumes:
        - name: auth
          secret:
            secretName: {{ $resize.secretName | default $values.auth.secretName | quote }}
            items: [{ key: {{ ternary "passwords" "password" (empty $resize.secretName) }}, path: passwords }]
            defaultMode: 0440
            optional: true
        {{- with $values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            items: [{ key: tls.crt, path: tls.crt }]
            optional: true
        {{- end }}
{{- end -}}
