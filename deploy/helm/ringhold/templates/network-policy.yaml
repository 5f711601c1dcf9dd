{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $nodes := dict "podSelector" (dict "matchLabels" (include "ringhold.selector" . | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ringhold.name" . }}
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector: {{ toJson $nodes.podSelector }}
  policyTypes: [Ingress{{ if $policy.restrictEgress }}, Egress{{ end }}]
  ingress:
    - from: [{{ toJson $nodes }}]
    # An empty list would admit every source, so the default is the pods of this namespace.
    - from: {{ $policy.clients | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        {{- range include "ringhold.clientPorts" . | fromYamlArray }}
        - { protocol: TCP, port: {{ .port }} }
        {{- end }}
    {{- with $policy.monitoring }}
    - from: {{ toJson . }}
      ports:
        - { protocol: TCP, port: 7380 }
    {{- end }}
    {{- if include "ringhold.resizes" . }}
    - from:
        - podSelector: { matchLabels: {{ include "ringhold.resizeSelector" . | fromYaml | toJson }} }
      ports:
        - { protocol: TCP, port: {{ include "ringhold.adminPort" . }} }
    {{- end }}
    {{- range $policy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
  {{- if $policy.restrictEgress }}
  egress:
    - to: [{{ toJson $nodes }}]
    # Nodes find each other by name. The location of the resolver differs between clusters.
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- range $policy.extraEgress }}
    - {{ toJson . }}
    {{- end }}
  {{- end }}
{{- end }}
