# Server options go under `options` of each part, with the names listed in docs/configuration.md.

image:
  repository: miraft
  tag: ""                    # empty: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The layout of the pods, which cannot be changed later. servers: each pod runs a meta node, a storage node and a proxy.
# parts: each pod runs one of them. Empty: servers for a new release, and else the mode that the release has.
mode: ""

# How the pods of each kind are spread over the zones of the nodes. hard: evenly, or a pod waits. soft: evenly if possible.
zoneSpread: none

# The pods of mode servers. They use the settings of `meta`, `storage` and `proxy` below, except for the pod settings
# there: replicas (other than meta.replicas), persistence, resources and so on.
servers:
  replicas: 3
  options: {}                # for instance {log_format: json}
  persistence: {size: 20Gi, storageClassName: ""}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}
  antiAffinity: soft         # soft, hard (one pod per node), none
  nodeSelector: {}
  tolerations: []
  # Time for the storage node to flush its state. If it is killed first, it recovers the state from the log.
  terminationGracePeriodSeconds: 60

meta:
  # The number of meta nodes. Only applies at the first start. In mode servers, the first pods run them.
  replicas: 3
  # auto: slots are distributed over the proxies automatically. manual: slots are assigned with CLUSTER commands.
  bootstrap: auto
  # The number of storage nodes that the first start waits for. 0: all, or in mode servers with one group, the group's
  # number of replicas.
  expectedNodes: 0
  # The number of Raft groups that share the keys. Only applies at the first start. See docs/groups.md.
  groups: 1
  replication: 3
  options: {}
  persistence: {size: 2Gi, storageClassName: ""}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  antiAffinity: soft
  nodeSelector: {}
  tolerations: []
  terminationGracePeriodSeconds: 30

storage:
  replicas: 3
  options: {}                # for instance {durability: fsync, block_cache_bytes: 1073741824}
  persistence: {size: 20Gi, storageClassName: ""}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}
  antiAffinity: soft
  nodeSelector: {}
  tolerations: []
  # Time to flush the state. If the node is killed first, it recovers the state from the log.
  terminationGracePeriodSeconds: 60

proxy:
  replicas: 3
  # The address announced to clients. name: the pod's DNS name, which keeps the node id stable across restarts.
  # ip: the pod's IP address, for clients that cannot use names; a restarted pod is then a new node.
  announce: name
  clusterPort: 6380
  plainPort: 6379
  # The port for Sentinel clients. 0: none.
  sentinelPort: 26379
  options: {}                # for instance {workers: 4, maxclients: 50000}
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}
  antiAffinity: soft
  nodeSelector: {}
  tolerations: []
  terminationGracePeriodSeconds: 30

# The password of the default user. If disabled, every pod that can reach the proxies has access.
auth:
  enabled: true
  password: ""               # empty: generated at the first installation and kept
  existingSecret: ""         # your own Secret, with the key `password`

# The secret with which the pods recognise each other (docs/operating/kubernetes.md).
clusterSecret:
  generate: true             # made by an installation without `tls`, and kept; an upgrade never adds one
  existingSecret: ""         # your own Secret, with the key `secret`

# Mutual TLS between the pods (docs/operating/security.md). Give one of the three sources of certificates.
tls:
  cluster: "no"              # "yes"; for a running release, first "optional" and then "yes"
  generate: false            # true: the chart makes an authority and keeps it; not with `helm template`
  issuerRef: {}              # a cert-manager issuer for this release alone, for instance {name: miraft-ca, kind: Issuer}
  existingSecret: ""         # a Secret with the files of `miraft certs`, except ca.key

# The place for backups. Give either `url` or `existingClaim`; without both there are no backups.
archive:
  url: ""                    # s3://bucket/prefix, optionally with ?endpoint=URL&region=NAME
  existingSecret: ""         # for `url`: a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  existingClaim: ""          # a ReadWriteMany volume claim
  recipients: []             # the public keys (age1…) for which backups are encrypted

# Additions to the pods that open the archive, which are all but those of proxies alone: for instance further AWS_
# variables, or the authority of a private S3 server with SSL_CERT_FILE. They are written as in a pod's manifest.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# An existing service account for those pods, for instance one that is bound to a role for S3.
serviceAccountName: ""

service:
  type: ClusterIP
  annotations: {}

# Only pods of this release may reach the meta and storage nodes.
networkPolicy:
  enabled: true

podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "8080"
  prometheus.io/path: /metrics

# The Kubernetes cluster domain to append to pod names. If empty, names resolve through the DNS search path.
clusterDomain: ""
