{{/*
Parts of the service that leads to the primary of a database. It selects by a label, because a pod
has only one readiness, and a rolling update would wait forever for the pods that are no primary.
*/}}

{{/*
An init container that keeps running is stopped after the node. So the label follows the handover,
which begins only when the preStop hook has ended.
*/}}
{{- define "ringhold.primarySidecar" -}}
name: label-pod
image: {{ include "ringhold.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
restartPolicy: Always
args: [node, label-pod, {{ print "--primary=" .Values.primaryService.database | quote }}]
env:
  - name: RINGHOLD_POD
    valueFrom:
      fieldRef: { fieldPath: metadata.name }
  {{- /* On loopback, the probe detects TLS by itself, so a renewed certificate cannot break it. */}}
  - { name: RINGHOLD_ENDPOINT, value: "http://{{ ternary "127.0.0.1" "[::1]" (empty .Values.ipv6) }}:7380" }
{{- $resources := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "cpu" "200m" "memory" "128Mi") }}
resources: {{ .Values.primaryService.resources | default $resources | toJson }}
securityContext: {{ include "ringhold.context" (dict "root" . "name" "securityContext") }}
volumeMounts:
  - { name: ringhold-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
{{- end -}}

{{/* The files that automountServiceAccountToken would give to every container. */}}
{{- define "ringhold.tokenVolume" -}}
name: ringhold-token
projected:
  sources:
    - serviceAccountToken: { path: token }
    - configMap:
        name: kube-root-ca.crt
        items: [{ key: ca.crt, path: ca.crt }]
    - downwardAPI:
        items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }]
{{- end -}}

{{- define "ringhold.primaryAccount" -}}
{{- .Values.serviceAccountName | default (print (include "ringhold.name" .) "-primary") -}}
{{- end -}}
