# Turns on every optional part of the chart, for helm.py.
image:
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
  pullSecrets: [{ name: registry }]
tls: { secretName: tls }
snapshots: { enabled: true }
backups: { enabled: true, existingClaim: shared, interval: 15m, keep: 5, restore: true }
memcached: { enabled: true }
sentinel: { enabled: true }
replicaReads: { enabled: true }
service:
  type: LoadBalancer
  labels: { exposed: "true" }
  annotations: { example.com/internal: "true" }
  nodePorts: { resp: 30379 }
  externalTrafficPolicy: Local
  loadBalancerClass: example.com/internal
  loadBalancerSourceRanges: [192.0.2.0/24]
primaryService: { database: db1 }
serviceMonitor: { enabled: true, secretName: metrics, interval: 15s, labels: { release: prometheus } }
networkPolicy:
  enabled: true
  clients: [{ ipBlock: { cidr: 192.0.2.0/24 } }]
  monitoring: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } } }]
  restrictEgress: true
  extraEgress: [{ ports: [{ port: 4317 }] }]
preStop: { action: sleep }
minReadySeconds: 10
podSecurityContext: { runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }
startupProbe: { failureThreshold: 900 }
commonLabels: { team: platform }
podLabels: { tier: cache }
podAnnotations: { example.com/owner: platform }
priorityClassName: high
serviceAccountName: cache
tolerations: [{ key: cache, operator: Exists }]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: cache, operator: Exists }] }]
topologySpreadConstraints: [{ topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule }]
extraEnv: [{ name: RINGHOLD_LOG_FORMAT, value: json }]
extraEnvFrom: [{ configMapRef: { name: tuning } }]
extraVolumes: [{ name: users, secret: { secretName: users } }]
extraVolumeMounts: [{ name: users, mountPath: /etc/ringhold/users, readOnly: true }]
initContainers:
  - name: prepare
    image: prepare
    securityContext: &restricted { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
extraContainers: [{ name: logs, image: logs, securityContext: *restricted }]
