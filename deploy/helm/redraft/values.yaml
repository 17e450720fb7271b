# The values of the chart, with their defaults. docs/operating/kubernetes.md explains how to use them.

# Build the image from the repository's Dockerfile, and put it where your cluster can pull it.
image:
  repository: redraft
  tag: "" # the chart's appVersion
  digest: "" # sha256:..., used instead of the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the StatefulSet and of the clients' Service. By default it is the name of the release,
# followed by "-redraft" unless it already contains that word.
fullnameOverride: ""
clusterDomain: cluster.local

# The number of pods. With null, a new cluster has three and an existing one keeps its size, so that
# `kubectl scale` survives `helm upgrade`.
replicas: null

# Lets every replica answer reads without leaving its zone (`read_mode: local`). The nodes' clocks must then run
# at nearly the same speed: see docs/operating/localities.md.
localReads: false

# Settings from docs/reference/configuration.md, such as `engine: rocksdb`. A change restarts the pods one by one.
settings: {}

# Unless `settings` overrides them, maxmemory is 40% of the memory limit with the `hash` engine, and
# maxmemory_clients is 20% of it.
resources:
  requests: {cpu: 250m, memory: 2Gi}
  limits: {memory: 2Gi}

# The volume of each pod. Kubernetes does not let an upgrade change these.
storage:
  size: 10Gi
  className: "" # the cluster's default class

# The password of the `default` user. It is generated unless you name a Secret.
password:
  enabled: true
  existingSecret: ""
  key: password

# The secret that nodes use to authenticate each other. It is generated unless you name a Secret.
clusterSecret:
  existingSecret: ""
  key: secret
  otherKey: "" # a second secret in your Secret that nodes accept while you change the first

# TLS for clients, between nodes and for metrics. A certificate is generated unless you name a Secret
# with the keys tls.crt, tls.key and ca.crt.
tls:
  enabled: false
  existingSecret: ""

service:
  type: ClusterIP
  annotations: {}

# Admit connections to the nodes only from the release's own pods and from `from`, a list of NetworkPolicy peers
# that should cover your clients and Prometheus. Outgoing connections, such as those to a bucket, stay open.
networkPolicy:
  enabled: false
  from: []

# Spread pods across hosts and zones. With `preferred` they may share one; with `required` they stay pending.
spread:
  hosts: preferred
  zones: preferred
  # `zones: required` counts only zones that have a suitable node, even a single one. Set 3 to wait for three.
  minZones: 0

# The tiers of each node's locality, widest first, from the labels of its Kubernetes node.
# Reading the labels requires a ClusterRole. With [], none is created, and the host is the only tier.
locality:
  - {tier: region, label: topology.kubernetes.io/region}
  - {tier: zone, label: topology.kubernetes.io/zone}

disruptionBudget:
  enabled: true

# How long a pod may take to hand its replicas over when the cluster shrinks, or keep serving in an update while
# a quorum needs it. Kubernetes then kills it. The default is a week, but an ordinary restart takes seconds.
terminationGracePeriodSeconds: 604800
# How long a node may take to load its data before it is restarted.
startupSeconds: 3600

serviceAccount:
  annotations: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  existingSecret: "" # with the keys username and password; by default Prometheus logs in as `default`

backup:
  enabled: false
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  fullEvery: "" # such as 7d: the backups in between are incremental; by default all are full
  keep: 7 # full backups, each with its incremental ones
  files: false # for large data with `engine: rocksdb`; fullEvery and keep then apply to checked backups
  timeoutSeconds: 43200

  # With a URL such as s3://bucket/shop, backups go to URL/backups instead of a volume.
  url: ""
  archive: false # the nodes archive their logs to URL/archive; a change restarts them one by one
  # Access to the bucket. The nodes get it only with `archive`, `files` or `settings.restore_from`.
  credentialsSecret: "" # its keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  serviceAccountAnnotations: {} # such as eks.amazonaws.com/role-arn
  env: {} # variables that are not secret, such as AWS_REGION and AWS_ENDPOINT_URL

  # The public keys (age1...) for which backups and the archive are encrypted.
  recipients: []
  identitySecret: "" # has a private key, for incremental backups and restores; nodes get it only to restore
  identityKey: identity

  # The volume that is used without a URL.
  existingClaim: "" # by default the chart creates a claim, which outlives the release
  size: 20Gi
  className: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}

# For all pods of the chart. On OpenShift, the IDs that are 10001 are left out, so that it can assign its own.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
nodeSelector: {}
tolerations: []

# For the nodes' pods only.
podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeAffinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
