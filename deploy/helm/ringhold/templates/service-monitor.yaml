{{- if (.Values.serviceMonitor).enabled }}
{{- $name := include "ringhold.name" . }}
{{- $monitor := .Values.serviceMonitor }}
{{- $secret := required "set serviceMonitor.secretName to a Secret with the keys `username` and `password`" $monitor.secretName }}
{{- if and $monitor.tlsConfig (not .Values.tls.secretName) }}
{{- fail "serviceMonitor.tlsConfig needs tls.secretName" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "ringhold.metadata" (dict "root" . "labels" $monitor.labels) | nindent 2 }}
spec:
  # Only the headless service matches, so each pod is scraped once, also while it is not ready.
  selector:
    matchLabels:
      {{- include "ringhold.selector" . | nindent 6 }}
      ringhold/service: peers
  endpoints:
    - port: http
      path: /metrics
      {{- range $field := list "interval" "scrapeTimeout" "metricRelabelings" }}
      {{- with get $monitor $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      basicAuth:
        username: { name: {{ quote $secret }}, key: username }
        password: { name: {{ quote $secret }}, key: password }
      {{- with .Values.tls.secretName }}
      scheme: https
      {{- $ca := dict "secret" (dict "name" . "key" "ca.crt") }}
      {{- $host := printf "%s-0.%s" $name (include "ringhold.peers" $) }}
      # Prometheus connects to a pod's IP address, and all pods share one certificate.
      tlsConfig: {{ $monitor.tlsConfig | default (dict "ca" $ca "serverName" $host) | toJson }}
      {{- end }}
      # The alert rules need one job for each cluster, and an instance that survives a restart.
      relabelings:
        - { action: replace, targetLabel: job, replacement: "{{ .Release.Namespace }}/{{ $name }}" }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        {{- range $monitor.relabelings }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
