{{- /*
An upgrade that keeps the number of pods gets no hook, so that nothing can block it. A rollback
runs the hooks that were rendered for its target revision, and `helm template` cannot see the
cluster. In both cases the hooks always run, and the command decides whether it has work.
A stop moves no slots, so it has no hooks.
*/}}
{{- if and .Values.nodes (include "ringhold.resizes" .) }}
{{- $name := include "ringhold.name" . }}
{{- $isLive := include "ringhold.isLive" . }}
{{- $hooks := list (dict "events" (list "upgrade" "rollback")) }}
{{- with $from := include "ringhold.installedNodes" . | int }}
{{- $nodes := int $.Values.nodes }}
{{- $hooks = list (dict "events" (list "rollback")) }}
{{- if or (ne $from $nodes) (lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-resize")) }}
{{- $hooks = append $hooks (dict "events" (list "upgrade") "from" $from) }}
{{- end }}
{{- end }}
{{- range $hook := $hooks }}
{{- range list "pre" "post" }}
---
{{ include "ringhold.resizeJob" (dict "root" $ "phase" . "events" $hook.events "from" $hook.from) }}
{{- if $isLive }}
---
{{ include "ringhold.resizeMarker" (dict "root" $ "phase" . "events" $hook.events) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
