{{- /*
An upgrade that keeps the number of pods gets no hook, so that nothing can block it. A rollback
runs the hooks that were rendered for its target revision, and `helm template` cannot see the
cluster. In both cases the hooks always run, and the command decides whether it has work.
*/}}
{{- if include "ringhold.resizes" . }}
{{- $name := include "ringhold.name" . }}
{{- $isLive := include "ringhold.isLive" . }}
{{- $hooks := list (dict "events" (list "upgrade" "rollback")) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $nodes := int $.Values.nodes }}
{{- $from := int .spec.replicas }}
{{- if not $from }}
{{- /* The cluster is stopped. The chart of 0.2.0 recorded only the majority of its nodes. */}}
{{- $data := (lookup "v1" "ConfigMap" $.Release.Namespace $name).data | default dict }}
{{- $from = $data.CHART_NODES | default (sub $data.RINGHOLD_BOOTSTRAP_EXPECT 1 | mul 2 | max $nodes) | int }}
{{- end }}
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
