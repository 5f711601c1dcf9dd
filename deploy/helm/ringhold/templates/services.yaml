{{- $service := .Values.service | default dict }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringhold.name" . }}
  {{- include "ringhold.metadata" (dict "root" . "labels" $service.labels) | nindent 2 }}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- if .Values.ipv6 }}
  ipFamilies: [IPv6]
  {{- end }}
  {{- $distribution := dig "trafficDistribution" "auto" $service }}
  {{- if eq (toString $distribution) "auto" }}{{ $distribution = "PreferClose" }}{{ end }}
  {{- /* Older API servers reject or drop the field. */}}
  {{- if and $distribution (semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version) }}
  trafficDistribution: {{ quote $distribution }}
  {{- end }}
  {{- range $field := list "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with get $service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "ringhold.selector" . | nindent 4 }}
  ports:
    {{- range include "ringhold.clientPorts" . | fromYamlArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
      appProtocol: {{ ternary (include "ringhold.httpProtocol" $) "tcp" (eq .name "http") }}
      {{- with get ($service.nodePorts | default dict) .name }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringhold.name" . }}-peers
  {{- include "ringhold.metadata" (dict "root" . "labels" (dict "ringhold/service" "peers")) | nindent 2 }}
spec:
  clusterIP: None
  {{- if .Values.ipv6 }}
  ipFamilies: [IPv6]
  {{- end }}
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "ringhold.selector" . | nindent 4 }}
  ports:
    # The listener speaks first, so a service mesh must not wait to detect the protocol.
    - { name: peer, port: 7381, targetPort: peer, appProtocol: tcp }
    {{- if (.Values.serviceMonitor).enabled }}
    - { name: http, port: 7380, targetPort: http, appProtocol: {{ include "ringhold.httpProtocol" . }} }
    {{- end }}
