{{/* Kubernetes appends a hash to a StatefulSet's name in a label of at most 63 characters. */}}
{{- define "ringhold.name" -}}
{{- $name := ternary .Release.Name (printf "%s-ringhold" .Release.Name) (contains "ringhold" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "ringhold.selector" -}}
app.kubernetes.io/name: ringhold
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The namespace and labels of an object. Takes the `root` context and optional further `labels`. */}}
{{- define "ringhold.metadata" -}}
{{- $own := include "ringhold.selector" .root | fromYaml -}}
{{- $_ := set $own "app.kubernetes.io/version" .root.Chart.AppVersion -}}
{{- $_ = set $own "app.kubernetes.io/managed-by" .root.Release.Service -}}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- merge $own (.labels | default dict) (.root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end -}}

{{/*
`helm upgrade --reuse-values` replaces values.yaml with the values of the installed chart. So the
templates read newer values as `(.Values.a).b`, which accepts a missing `a`, and repeat their defaults.
*/}}

{{- define "ringhold.image" -}}
{{- $repository := required "set image.repository to an image built from deploy/Dockerfile" .Values.image.repository -}}
{{- $digest := ternary "" (print "@" .Values.image.digest) (empty .Values.image.digest) -}}
{{- printf "%s:%s%s" $repository (.Values.image.tag | default .Chart.AppVersion) $digest | quote -}}
{{- end -}}

{{- define "ringhold.peers" -}}
{{ include "ringhold.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "ringhold.replicaReads" -}}
{{- if or (.Values.replicaReads).enabled (eq (toString (get (.Values.settings | default dict) "replica-reads")) "true") }}true{{ end -}}
{{- end -}}

{{/* The ports of a list of listen addresses that other pods can reach, as JSON. */}}
{{- define "ringhold.portsOf" -}}
{{- $ports := list -}}
{{- range splitList "," (nospace (toString .)) -}}
{{- if and (regexMatch ":[1-9][0-9]*$" .) (not (regexMatch "^(unix:|localhost:|127\\.|\\[::1\\])" .)) -}}
{{- $ports = append $ports (regexFind "[0-9]+$" .) -}}
{{- end -}}
{{- end -}}
{{- toJson (uniq $ports) -}}
{{- end -}}

{{/* The name and number of each port for clients, as a YAML list. */}}
{{- define "ringhold.clientPorts" -}}
- { name: resp, port: 7379 }
- { name: http, port: 7380 }
- { name: resp-cluster, port: 7389 }
{{- if (.Values.sentinel).dataPort }}
- { name: sentinel-data, port: 7378 }
{{- end }}
{{- if include "ringhold.replicaReads" . }}
{{- $ports := get (.Values.settings | default dict) "resp-cluster" | default ":7390" | include "ringhold.portsOf" | fromJsonArray }}
{{- with without $ports "7389" }}
- { name: resp-replica, port: {{ first . }} }
{{- end }}
{{- end }}
{{- if (.Values.sentinel).enabled }}
- { name: sentinel, port: 26379 }
{{- end }}
{{- $memcached := (.Values.settings).memcached | default (ternary "" ":11211" (not (.Values.memcached).enabled)) }}
{{- with include "ringhold.portsOf" $memcached | fromJsonArray }}
- { name: memcached, port: {{ first . }} }
{{- end }}
{{- end -}}

{{- define "ringhold.httpProtocol" -}}
{{ ternary "http" "https" (empty .Values.tls.secretName) }}
{{- end -}}

{{/* The bytes of a Kubernetes quantity or of a size in settings, or 0 for any other text. */}}
{{- define "ringhold.bytes" -}}
{{- $text := ternary . (toJson .) (kindIs "string" .) | nospace | lower -}}
{{- $unit := regexFind "[a-z%]*$" $text | trimSuffix "b" -}}
{{- $units := dict "" 1 "k" 1e3 "m" 1e6 "g" 1e9 "t" 1e12 "ki" 1024 "mi" 1048576 "gi" 1073741824 "ti" 1099511627776 -}}
{{- mulf (regexFind "^[0-9.]+" $text | default 0) (get $units $unit | default 0) | int64 -}}
{{- end -}}

{{/* The bytes of a node's memory for entries, or 0 if the values do not tell. */}}
{{- define "ringhold.memoryBytes" -}}
{{- $setting := (.Values.settings).memory | default "50%" -}}
{{- $memory := include "ringhold.bytes" $setting | int64 -}}
{{- if hasSuffix "%" (toString $setting) -}}
{{- $limit := include "ringhold.bytes" ((.Values.resources).limits).memory -}}
{{- $memory = mulf $limit (trimSuffix "%" $setting | trim) 0.01 | int64 -}}
{{- end -}}
{{- $memory -}}
{{- end -}}

{{/*
The size of each volume. Kubernetes refuses to change it, so `auto` follows the memory only if Helm
sees that the StatefulSet does not exist. `helm template` cannot see that, and always gets 1Gi.
A write log takes up to three times the memory, and a snapshot or a recovery needs one more copy.
*/}}
{{- define "ringhold.storageSize" -}}
{{- $size := .Values.storage.size | default "auto" -}}
{{- if eq $size "auto" -}}
{{- $size = "1Gi" -}}
{{- $gibibytes := divf (include "ringhold.memoryBytes" .) 1073741824 | mulf 4 | ceil | int -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringhold.name" .) -}}
{{- $size = (first .spec.volumeClaimTemplates).spec.resources.requests.storage -}}
{{- else -}}
{{- if and .Values.snapshots.enabled (gt $gibibytes 1) -}}
{{- if include "ringhold.isLive" . }}{{ $size = printf "%dGi" $gibibytes }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $size -}}
{{- end -}}

{{/* The MiB that a full node's snapshot needs, if its volume is smaller. */}}
{{- define "ringhold.snapshotMiBIfTooLarge" -}}
{{- $memory := include "ringhold.memoryBytes" . | int64 -}}
{{- if gt $memory (include "ringhold.storageSize" . | include "ringhold.bytes" | int64) -}}
{{- div $memory 1048576 -}}
{{- end -}}
{{- end -}}

{{/* Whether the values name a directory for snapshots. The chart cannot see one in extraEnvFrom. */}}
{{- define "ringhold.hasOwnSnapshotDir" -}}
{{- $isInEnv := contains `"name":"RINGHOLD_SNAPSHOT_DIR"` (toJson .Values.extraEnv) -}}
{{- if or $isInEnv (hasKey (.Values.settings | default dict) "snapshot-dir") }}true{{ end -}}
{{- end -}}

{{/* The warning about volumes that are too small for a snapshot. With `auto`, they are refused. */}}
{{- define "ringhold.snapshotWarning" -}}
{{- $needed := include "ringhold.snapshotMiBIfTooLarge" . -}}
{{- if and .Values.snapshots.enabled $needed (not (include "ringhold.hasOwnSnapshotDir" .)) -}}
{{- $text := printf "a full node's snapshot takes up to %sMi, but storage.size is %s, so a stop of all pods can lose entries. Enlarge the volumes, as docs/guide/kubernetes.md describes." $needed (include "ringhold.storageSize" .) -}}
{{- if eq (toString .Values.snapshots.enabled) "auto" -}}
{{- fail (print $text " To accept the risk, set snapshots.enabled to true or false.") -}}
{{- end -}}
{{- $text -}}
{{- end -}}
{{- end -}}

{{/* The MiB that a full cluster's backups and a snapshot need on each volume, if that is smaller. */}}
{{- define "ringhold.backupsMiBIfTooLarge" -}}
{{- if and (.Values.backups).enabled .Values.backups.useDataVolume -}}
{{- $memory := include "ringhold.memoryBytes" . | int64 -}}
{{- $replicas := (.Values.settings).replicas | default 2 | int | min .Values.nodes | max 1 -}}
{{- $backup := div (mul $memory .Values.nodes) $replicas -}}
{{- /* The snapshot fits into the space for the backup in progress. */ -}}
{{- $total := mul $backup (.Values.backups.keep | default 3 | add1) -}}
{{- if gt $total (include "ringhold.storageSize" . | include "ringhold.bytes" | int64) -}}
{{- div $total 1048576 -}}
{{- end -}}
{{- end -}}
{{- end -}}
