{{- if dig "podDisruptionBudget" "enabled" true .Values.AsMap }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ringhold.name" . }}
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "ringhold.selector" . | nindent 6 }}
{{- end }}
