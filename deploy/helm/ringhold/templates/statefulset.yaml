{{- $name := include "ringhold.name" . }}
{{- $peers := printf "%s-peers.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secretName) }}
{{- if hasKey .Values.settings "tls-client-ca-file" }}
{{- fail "remove settings.tls-client-ca-file: the probes cannot present a client certificate" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "ringhold.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-peers
  # With OrderedReady, the first pod would wait for a quorum that never starts.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "ringhold.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringhold.selector" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.label | quote }}
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              {{- include "ringhold.selector" . | nindent 14 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "ringhold.selector" . | nindent 20 }}
      containers:
        - name: ringhold
          {{- $repository := required "set image.repository to an image built from deploy/Dockerfile" .Values.image.repository }}
          image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Flags override the variables below.
          args:
            - serve
            {{- range $flag, $value := .Values.settings }}
            - {{ printf "--%s=%s" $flag (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
            {{- end }}
          envFrom:
            - configMapRef: { name: {{ $name }} }
          env:
            - name: RINGHOLD_NODE
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: RINGHOLD_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['{{ .Values.zones.label }}']" }
            - { name: RINGHOLD_JOIN, value: "{{ $peers }}:7381" }
            - { name: RINGHOLD_ANNOUNCE_HTTP, value: "$(RINGHOLD_NODE).{{ $peers }}:7380" }
            - { name: RINGHOLD_ANNOUNCE_RESP, value: "$(RINGHOLD_NODE).{{ $peers }}:7379" }
            - { name: RINGHOLD_ANNOUNCE_RESP_CLUSTER, value: "$(RINGHOLD_NODE).{{ $peers }}:7389" }
            - { name: RINGHOLD_SECRET_FILE, value: /etc/ringhold/auth/secret }
            - { name: RINGHOLD_PASSWORD_FILE, value: /etc/ringhold/auth/passwords }
            - { name: RINGHOLD_DATA_DIR, value: /var/lib/ringhold }
            {{- if .Values.snapshots.enabled }}
            - { name: RINGHOLD_SNAPSHOT_DIR, value: /var/lib/ringhold }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: RINGHOLD_TLS_CERT_FILE, value: /etc/ringhold/tls/tls.crt }
            - { name: RINGHOLD_TLS_KEY_FILE, value: /etc/ringhold/tls/tls.key }
            - { name: RINGHOLD_TLS_SERVER_NAME, value: "$(RINGHOLD_NODE).{{ $peers }}" }
            {{- end }}
          ports:
            - { name: resp, containerPort: 7379 }
            - { name: http, containerPort: 7380 }
            - { name: peer, containerPort: 7381 }
            - { name: resp-cluster, containerPort: 7389 }
          # An update does not wait for a pod of a lower number that is down. The wait leaves most of
          # a short grace period to the stop itself.
          lifecycle:
            preStop:
              exec:
                command:
                  - ringhold
                  - node
                  - safe-to-stop
                  - --wait={{ min (int .Values.safeToStopWaitSeconds) (div .Values.terminationGracePeriodSeconds 3) }}
                  {{- if .Values.tls.secretName }}
                  - --endpoint=https://127.0.0.1:7380
                  - --tls-ca-file=/etc/ringhold/tls/ca.crt
                  {{- end }}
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
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ringhold }
            - { name: auth, mountPath: /etc/ringhold/auth, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/ringhold/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: auth
          secret:
            secretName: {{ required "set auth.secretName to a Secret with the keys `secret` and `passwords`" .Values.auth.secretName | quote }}
            defaultMode: 0440
        {{- with .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
