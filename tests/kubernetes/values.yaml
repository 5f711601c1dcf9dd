# Small nodes. Every timeout keeps its default, so a lower CPU request starves them on a busy host.
image: { repository: localhost/ringhold, pullPolicy: Never }
auth: { secretName: auth }
resources: { requests: { cpu: 300m, memory: 256Mi }, limits: { memory: 256Mi } }
settings: { threads: 1, memory: 16MiB }
snapshots: { enabled: true }
backups: { enabled: true, existingClaim: backups, interval: 1m, keep: 2 }
memcached: { enabled: true }
sentinel: { enabled: true }
