{{- if (.Values.primaryService).database }}
{{- $name := include "ringhold.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-primary
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
spec:
  {{- if .Values.ipv6 }}
  ipFamilies: [IPv6]
  {{- end }}
  selector:
    {{- include "ringhold.selector" . | nindent 4 }}
    ringhold-primary: "true"
  ports:
    {{- /* The clients of the other ports choose their nodes themselves. */}}
    {{- range include "ringhold.clientPorts" . | fromYamlArray }}
    {{- if has .name (list "resp" "http" "memcached") }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
      appProtocol: {{ ternary (include "ringhold.httpProtocol" $) "tcp" (eq .name "http") }}
    {{- end }}
    {{- end }}
{{- if not .Values.serviceAccountName }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ringhold.primaryAccount" . }}
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-primary
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
    {{- /* An empty list would allow every pod, so a stopped release keeps its names. */}}
    resourceNames:
      {{- range include "ringhold.nodes" . | int | until }}
      - {{ $name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-primary
  {{- include "ringhold.metadata" (dict "root" .) | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-primary }
subjects:
  - kind: ServiceAccount
    name: {{ include "ringhold.primaryAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
