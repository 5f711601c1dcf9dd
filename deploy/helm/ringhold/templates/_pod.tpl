{{/* Parts of the pod template. */}}

{{- define "ringhold.env" -}}
{{- $peers := include "ringhold.peers" . -}}
{{- $any := ternary "[::]" "0.0.0.0" (not (empty .Values.ipv6)) -}}
- name: RINGHOLD_NODE
  valueFrom:
    fieldRef: { fieldPath: metadata.name }
- name: RINGHOLD_ZONE
  valueFrom:
    fieldRef: { fieldPath: "metadata.labels['{{ .Values.zones.label }}']" }
- { name: RINGHOLD_JOIN, value: "{{ $peers }}:7381" }
{{- /* A resolver can return a pod's old address, so nodes announce names only for a certificate. */}}
{{- if or .Values.tls.secretName .Values.announceNames }}
- { name: RINGHOLD_ANNOUNCE_HTTP, value: "$(RINGHOLD_NODE).{{ $peers }}:7380" }
- { name: RINGHOLD_ANNOUNCE_RESP, value: "$(RINGHOLD_NODE).{{ $peers }}:7379" }
- name: RINGHOLD_ANNOUNCE_RESP_CLUSTER
  value: "$(RINGHOLD_NODE).{{ $peers }}:7389
    {{- range include "ringhold.clientPorts" . | fromYamlArray }}
    {{- if eq .name "resp-replica" }},$(RINGHOLD_NODE).{{ $peers }}:{{ .port }}{{ end }}
    {{- end }}"
{{- end }}
- { name: RINGHOLD_SECRET_FILE, value: /etc/ringhold/auth/secret }
- { name: RINGHOLD_PASSWORD_FILE, value: /etc/ringhold/auth/passwords }
- { name: RINGHOLD_DATA_DIR, value: /var/lib/ringhold }
{{- if eq (toString .Values.snapshots.enabled) "true" }}
- { name: RINGHOLD_SNAPSHOT_DIR, value: /var/lib/ringhold }
{{- else if not (or .Values.snapshots.enabled (include "ringhold.hasOwnSnapshotDir" .)) }}
- { name: RINGHOLD_SNAPSHOT_DIR, value: none }
{{- end }}
{{- if .Values.tls.secretName }}
- { name: RINGHOLD_TLS_CERT_FILE, value: /etc/ringhold/tls/tls.crt }
- { name: RINGHOLD_TLS_KEY_FILE, value: /etc/ringhold/tls/tls.key }
- { name: RINGHOLD_TLS_SERVER_NAME, value: "$(RINGHOLD_NODE).{{ $peers }}" }
{{- end }}
{{- /* For the hook and for `kubectl exec`. Not every secret has the issuer's certificate. */}}
{{- $host := ternary "127.0.0.1" "[::1]" (empty .Values.ipv6) }}
{{- if .Values.tls.secretName }}
- { name: RINGHOLD_ENDPOINT, value: "https://{{ $host }}:7380" }
- { name: RINGHOLD_TLS_CA_FILE, value: /etc/ringhold/tls/tls.crt }
{{- else if .Values.ipv6 }}
- { name: RINGHOLD_ENDPOINT, value: "http://{{ $host }}:7380" }
{{- end }}
{{- if .Values.ipv6 }}
- { name: RINGHOLD_PEER, value: "[::]:7381" }
- { name: RINGHOLD_HTTP, value: "[::]:7380" }
{{- end }}
{{- if include "ringhold.replicaReads" . }}
- { name: RINGHOLD_REPLICA_READS, value: "true" }
- { name: RINGHOLD_RESP_CLUSTER, value: "{{ $any }}:7389,{{ $any }}:7390" }
{{- else if .Values.ipv6 }}
- { name: RINGHOLD_RESP_CLUSTER, value: "[::]:7389" }
{{- end }}
{{- if (.Values.sentinel).dataPort }}
- { name: RINGHOLD_RESP_REPLICA, value: "{{ $any }}:7378" }
{{- end }}
{{- if (.Values.sentinel).dedicated }}
- { name: RINGHOLD_RESP_SENTINEL, value: "{{ $any }}:26379" }
{{- end }}
{{- if and (.Values.sentinel).enabled (not (.Values.sentinel).dedicated) }}
- { name: RINGHOLD_RESP, value: "{{ $any }}:7379,{{ $any }}:26379" }
{{- else if .Values.ipv6 }}
- { name: RINGHOLD_RESP, value: "[::]:7379" }
{{- end }}
{{- if (.Values.memcached).enabled }}
- { name: RINGHOLD_MEMCACHED, value: "{{ $any }}:11211" }
{{- end }}
{{- if (.Values.backups).enabled }}
{{- $backups := .Values.backups }}
- { name: RINGHOLD_BACKUP_DIR, value: {{ ternary "/var/lib/ringhold/backups" "/var/backups/ringhold" (empty $backups.existingClaim) }} }
- { name: RINGHOLD_BACKUP_INTERVAL, value: {{ dig "interval" "1h" $backups | toJson | trimAll "\"" | quote }} }
- { name: RINGHOLD_BACKUP_KEEP, value: {{ $backups.keep | default 3 | int | quote }} }
- { name: RINGHOLD_RESTORE_BACKUP, value: {{ $backups.restore | default false | quote }} }
{{- end }}
{{- end -}}

{{- define "ringhold.probes" -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secretName) -}}
startupProbe:
  httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
  timeoutSeconds: 5
  # A long request delays the reply, and a node counts as busy for up to five minutes.
  failureThreshold: 33
readinessProbe:
  httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
  {{- $period := (.Values.readinessProbe).periodSeconds | default 2 | int }}
  periodSeconds: {{ $period }}
  timeoutSeconds: 2
  # All pods fail together during a slow election, so the failures must span 10 s. A deleted pod
  # leaves the service at once, whatever this probe reports.
  failureThreshold: {{ divf 10 $period | ceil | add1 | max 3 }}
{{- end -}}

{{/* The seconds of the grace period that remain after both waits of --drain-timeout. */}}
{{- define "ringhold.spareSeconds" -}}
{{- $units := dict "" 1 "ms" 0.001 "s" 1 "m" 60 "h" 3600 "d" 86400 "w" 604800 -}}
{{- $drain := 0 -}}
{{- range regexFindAll "[0-9.]+[a-z]*" (dig "drain-timeout" 30 (.Values.settings | default dict) | toString) -1 -}}
{{- $drain = addf $drain (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .))) -}}
{{- end -}}
{{- sub .Values.terminationGracePeriodSeconds (mulf 2 $drain | ceil) | max 0 -}}
{{- end -}}

{{/*
The longest time for the preStop hook, in seconds. The hook counts against the grace period, whose
end kills the node and aborts its snapshot, so the snapshot gets at least as long as the hook.
*/}}
{{- define "ringhold.preStopSecondsMax" -}}
{{- min (div .Values.terminationGracePeriodSeconds 3) (div (include "ringhold.spareSeconds" .) 2) -}}
{{- end -}}

{{/*
An update does not wait for a pod of a lower number that is down, so the hook waits for a safe stop.
Its pause follows the wait. When all pods are deleted, each thus finds the others still running.
*/}}
{{- define "ringhold.preStop" -}}
{{- $action := (.Values.preStop).action | default "safeToStop" -}}
{{- $secondsMax := include "ringhold.preStopSecondsMax" . | int -}}
{{- $seconds := (.Values.preStop).sleepSeconds | default 5 | int -}}
{{- /* The default pause shrinks instead, so that a short grace period stays valid. */ -}}
{{- if and (gt $seconds $secondsMax) (or (eq $action "sleep") (and (eq $action "safeToStop") (gt $seconds 5))) -}}
{{- fail (printf "preStop.sleepSeconds leaves too little time for the stop: lower it to %d or raise terminationGracePeriodSeconds" $secondsMax) -}}
{{- end -}}
{{- if eq $action "sleep" -}}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- fail (printf "preStop.action=sleep needs Kubernetes 1.30 or later, not %s: use safeToStop" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
sleep: { seconds: {{ $seconds }} }
{{- else if eq $action "safeToStop" -}}
{{- $seconds = min $seconds $secondsMax -}}
exec:
  command:
    - ringhold
    - node
    - safe-to-stop
    - --wait={{ min (dig "safeToStopWaitSeconds" 120 .Values.AsMap) (sub $secondsMax $seconds) }}
    - --delay={{ $seconds }}
{{- end -}}
{{- end -}}

{{/*
Takes the root and the name of a security context. `helm upgrade --reuse-values` from a chart without
that value passes only the user's fields, so the defaults are added. Otherwise a null removes a field.
*/}}
{{- define "ringhold.context" -}}
{{- $given := get .root.Values .name | default dict -}}
{{- if and $given (hasKey .root.Values "runtimeClassName") (hasKey .root.Values "extraEnvFrom") -}}
{{- toJson $given -}}
{{- else -}}
{{- $merged := include (print "ringhold." .name) .root | fromYaml -}}
{{- range $field, $value := $given }}{{ $_ := set $merged $field $value }}{{ end -}}
{{- toJson $merged -}}
{{- end -}}
{{- end -}}

{{- define "ringhold.podSecurityContext" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
seccompProfile: { type: RuntimeDefault }
{{- end -}}

{{- define "ringhold.securityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end -}}
