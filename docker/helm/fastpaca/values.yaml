# The name of the objects. Empty: the release's name, or RELEASE-fastpaca in a subchart. The volumes are named after
# it, so never change it.
fullnameOverride: ""

# The image that you built and pushed, with its tag.
image: fastpaca

# 1, or 3 and more. Drain and remove a node before you lower this: see docs/deployment.md.
replicas: 3

# A Secret of yours with FASTPACA_API_KEY, FASTPACA_CLUSTER_SECRET and, for the archive, FASTPACA_POSTGRES_URL.
existingSecret: ""
# Or the same variables as values, of which the chart makes a Secret.
secrets: {}

# Other settings of docs/configuration.md, such as FASTPACA_TAIL_KEEP: 1000.
settings: {}

# A Secret to mount at /etc/fastpaca, for FASTPACA_KEYS_FILE, FASTPACA_TLS_CERT and FASTPACA_TLS_KEY.
filesSecret: ""

# These suit a small team. Set one to null to remove it.
resources:
  requests: {cpu: "0.5", memory: 234Mi}
  limits: {cpu: "2", memory: 3584Mi}

# Each node's volume. Empty: the size in files/fastpaca.yaml, and the default class. A plain upgrade cannot change
# either: `fastpaca advise explain scaling.disk` has the steps for a larger size.
storage:
  size: ""
  className: ""

# "required" puts each node on its own machine. "preferred" lets nodes share one, and fail together.
antiAffinity: required

# "preferred" spreads the pods evenly over zones where it can. "required" insists on an even spread over at least three
# zones. Existing volumes stay in their zones, so require it only if the pods are spread already.
zoneSpread: preferred
# The pod label from which each node learns its zone, so that the replicas are placed in three zones. Set it before you
# run more than three nodes: topology.kubernetes.io/zone, which needs Kubernetes 1.35. Empty: the nodes have no zones.
zoneLabel: ""

# Lets Kubernetes evict only one node of a cluster at a time.
disruptionBudget: true

# Makes `helm upgrade` run `fastpaca cluster can-stop` first, and change nothing if that fails. A rolling restart while a
# node is down takes the quorum away. Rollbacks are never checked, and --no-hooks skips the check once.
checkBeforeUpgrade: false

# Merged into the pod's spec: imagePullSecrets, nodeSelector, tolerations, volumes, further containers and so on.
podSpec:
  # On OpenShift, which assigns these IDs itself, set all three to null.
  securityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
podAnnotations: {}

# Continuous backups, taken by one more pod.
backups:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, or a directory such as /backups. Empty: no backups.
  destination: ""
  # For a bucket: a Secret of yours with its credentials, such as AWS_ACCESS_KEY_ID. Empty: the pod's workload identity.
  existingSecret: ""
  # For a directory: a PersistentVolumeClaim of yours, which is mounted there.
  existingClaim: ""
  # The time between two backups, and how long they are kept.
  every: 5m
  keep: 7d
  # The size of the temporary volume, which must hold two full backups. It has the nodes' storage class.
  scratchSize: 10G
  # More variables. Each is a string or a valueFrom, as in FASTPACA_API_KEY: {secretKeyRef: {name: NAME, key: KEY}}.
  env: {}
  # Replaces the container's resources. Empty: those in files/backups.yaml.
  resources: {}
  # Merged into the pod's spec: serviceAccountName, volumes and so on. The pod inherits imagePullSecrets, nodeSelector,
  # tolerations and securityContext from the nodes' podSpec.
  podSpec: {}
  # More mounts of the container, for example for the certificate of a private object store.
  volumeMounts: []
  # Annotations of the pod. It does not inherit those of the nodes.
  podAnnotations: {}

# A retention period, which a CronJob sets with `fastpaca expire`. Removing it cancels no period: run `fastpaca expire --cancel`.
retention:
  # How long after its last write a conversation is erased, such as 90d. Empty: no CronJob.
  after: ""
  # No conversation is erased within this time of getting its period.
  grace: 7d
  # Which conversations get the period. Both lists have entries such as plan=free.
  prefix: ""
  metadata: []
  exceptMetadata: []
  schedule: "@daily"

monitoring:
  # Scrape the nodes and the backup runner. Needs the Prometheus Operator.
  podMonitor: false
  # Merged into the endpoint of the nodes' PodMonitor: interval, authorization, tlsConfig and so on.
  endpoint: {}
  # The alerts, as a PrometheusRule. They cover all releases that one Prometheus scrapes, so enable them only once.
  alerts: false
  # The dashboard, as a ConfigMap for Grafana's sidecar.
  dashboard: false
  # Labels by which Prometheus selects the PodMonitor and the PrometheusRule.
  labels: {}
