{{/* Rejects combinations of values, with a remedy that an error of the schema could not give. */}}
{{- define "ringhold.check" -}}
{{- $settings := .Values.settings | default dict -}}
{{- if hasKey $settings "tls-client-ca-file" -}}
{{- fail "remove settings.tls-client-ca-file: the probes cannot present a client certificate" -}}
{{- end -}}

{{- range $value := list "podLabels" "commonLabels" -}}
{{- range list "name" "instance" -}}
{{- if hasKey (get $.Values $value | default dict) (print "app.kubernetes.io/" .) -}}
{{- fail (printf "remove app.kubernetes.io/%s from %s: the chart selects its pods by that label" . $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- $user := merge (dict) (.Values.podSecurityContext | default dict) -}}
{{- range $key, $value := .Values.securityContext }}{{ $_ := set $user $key $value }}{{ end -}}
{{- if and $user.runAsNonRoot (eq (toString $user.runAsUser) "0") -}}
{{- fail "runAsUser=0 contradicts runAsNonRoot: choose another user, or set podSecurityContext.runAsNonRoot=false" -}}
{{- end -}}

{{- range .Values.extraVolumes -}}
{{- if has .name (list "data" "auth" "tls" "backups") -}}
{{- fail (printf "rename %s in extraVolumes: the chart reserves data, auth, tls and backups" .name) -}}
{{- end -}}
{{- end -}}

{{- if and (.Values.sentinel).dataPort (not (.Values.sentinel).dedicated) -}}
{{- fail "sentinel.dataPort needs sentinel.dedicated" -}}
{{- end -}}
{{- if and (.Values.sentinel).dedicated (not (.Values.sentinel).enabled) -}}
{{- fail "sentinel.dedicated needs sentinel.enabled" -}}
{{- end -}}
{{- if and (.Values.sentinel).enabled (not (.Values.sentinel).dedicated) $settings.resp -}}
{{- if not (include "ringhold.portsOf" $settings.resp | fromJsonArray | has "26379") -}}
{{- fail "sentinel.enabled needs an address with port 26379 in settings.resp: add one or remove that setting" -}}
{{- end -}}
{{- end -}}
{{- if (.Values.replicaReads).enabled -}}
{{- if eq (toString (get $settings "replica-reads")) "false" -}}
{{- fail "replicaReads.enabled contradicts settings.replica-reads: remove that setting" -}}
{{- end -}}
{{- range $flag := list "resp-cluster" "announce-resp-cluster" -}}
{{- if and (hasKey $settings $flag) (not (contains "," (toString (get $settings $flag)))) -}}
{{- fail (printf "replicaReads.enabled needs a second port in settings.%s: add one or remove that setting" $flag) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- $backups := .Values.backups | default dict -}}
{{- if $backups.enabled -}}
{{- if eq (empty $backups.existingClaim) (empty $backups.useDataVolume) -}}
{{- fail "backups.enabled needs either backups.existingClaim, or backups.useDataVolume if storage.size can also hold backups.keep + 1 backups of the whole cluster" -}}
{{- end -}}
{{- range list "backup-dir" "backup-interval" "backup-keep" "restore-backup" -}}
{{- if hasKey $settings . -}}
{{- fail (printf "remove settings.%s: it would override the values in backups" .) -}}
{{- end -}}
{{- end -}}
{{- else if $backups.restore -}}
{{- fail "backups.restore needs backups.enabled" -}}
{{- end -}}

{{- $service := .Values.service | default dict -}}
{{- $type := $service.type | default "ClusterIP" -}}
{{- range list "loadBalancerClass" "loadBalancerSourceRanges" -}}
{{- if and (get $service .) (ne $type "LoadBalancer") -}}
{{- fail (printf "service.%s needs service.type=LoadBalancer" .) -}}
{{- end -}}
{{- end -}}
{{- range list "externalTrafficPolicy" "nodePorts" -}}
{{- if and (get $service .) (eq $type "ClusterIP") -}}
{{- fail (printf "service.%s needs service.type=NodePort or LoadBalancer" .) -}}
{{- end -}}
{{- end -}}
{{- $names := list -}}
{{- range include "ringhold.clientPorts" . | fromYamlArray }}{{ $names = append $names .name }}{{ end -}}
{{- range $name, $_ := $service.nodePorts -}}
{{- if not (has $name $names) -}}
{{- fail (printf "service.nodePorts.%s is not an enabled port: use %s" $name (join ", " $names)) -}}
{{- end -}}
{{- end -}}

{{- $policy := .Values.networkPolicy | default dict -}}
{{- if and $policy.enabled (ne $type "ClusterIP") (not (or $policy.clients $policy.extraIngress)) -}}
{{- fail (printf "the network policy would block the clients of service.type=%s: add their ipBlock to networkPolicy.clients" $type) -}}
{{- end -}}
{{- if and $policy.extraEgress (not $policy.restrictEgress) -}}
{{- fail "networkPolicy.extraEgress needs networkPolicy.restrictEgress" -}}
{{- end -}}

{{- if (.Values.primaryService).database -}}
{{- if semverCompare "<1.29.0-0" .Capabilities.KubeVersion.Version -}}
{{- fail (printf "primaryService needs Kubernetes 1.29 or later, not %s: use Sentinel clients" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- if and $policy.enabled $policy.restrictEgress (not $policy.extraEgress) -}}
{{- fail "the network policy would keep primaryService from labeling the pods: add the address and port of the Kubernetes API to networkPolicy.extraEgress" -}}
{{- end -}}
{{- range list "podLabels" "commonLabels" -}}
{{- if hasKey (get $.Values . | default dict) "ringhold-primary" -}}
{{- fail (printf "remove ringhold-primary from %s: primaryService sets that label" .) -}}
{{- end -}}
{{- end -}}
{{- range .Values.extraVolumes -}}
{{- if eq .name "ringhold-token" -}}
{{- fail "rename ringhold-token in extraVolumes: primaryService uses that name" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
