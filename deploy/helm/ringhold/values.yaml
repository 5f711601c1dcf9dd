# Number of pods. Failover needs at least three. Lower it by one at a time.
nodes: 3

image:
  # Required. Build deploy/Dockerfile and push it to your registry.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # Required. A Secret with the keys `secret` (the cluster secret) and `passwords` (for clients).
  secretName: ""

tls:
  # A Secret with `tls.crt` and `tls.key` enables TLS for clients.
  secretName: ""

snapshots:
  # Keeps the entries when all pods stop. Raise storage.size to hold them.
  enabled: false

# Each pod's volume, for the metadata log and snapshots.
storage:
  size: 1Gi
  className: ""

# A node uses half of its memory limit for entries, unless settings.memory is set.
resources:
  requests:
    cpu: 1
    memory: 1Gi
  limits:
    memory: 1Gi

# Further flags of `ringhold serve`, without the dashes.
settings:
  threads: 2

zones:
  # Pods are spread by this label of the Kubernetes nodes. Its value on the pod becomes --zone.
  label: topology.kubernetes.io/zone
  whenUnsatisfiable: ScheduleAnyway

# How long a pod waits before its stop until that would lose neither entries nor the quorum.
safeToStopWaitSeconds: 120
# That wait, twice --drain-timeout, and time to write a snapshot.
terminationGracePeriodSeconds: 420
clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
