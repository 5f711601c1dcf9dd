# These values are outside the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ringhold.name" . }}
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
data:
  RINGHOLD_BOOTSTRAP_EXPECT: {{ include "ringhold.nodes" . | quote }}
  # The hook of the next change reads this, because a stopped cluster cannot report its size.
  CHART_NODES: {{ include "ringhold.nodes" . | quote }}
