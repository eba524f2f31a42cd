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

# Each node's volume. Empty: the size in files/fastpaca.yaml, and the default class. Neither can change in an upgrade.
storage:
  size: ""
  className: ""

# "required" puts each node on its own machine. "preferred" lets nodes share one, and fail together.
antiAffinity: required

# Lets Kubernetes evict only one node of a cluster at a time.
disruptionBudget: true

# Merged into the pod's spec: imagePullSecrets, nodeSelector, tolerations, volumes, further containers and so on.
podSpec:
  # On OpenShift, which assigns these IDs itself, set all three to null.
  securityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
podAnnotations: {}

monitoring:
  # Scrape the nodes. Needs the Prometheus Operator.
  podMonitor: false
  # Merged into the PodMonitor's endpoint: interval, authorization, tlsConfig and so on.
  endpoint: {}
  # The alerts, as a PrometheusRule. They cover all releases that one Prometheus scrapes, so enable them only once.
  alerts: false
  # The dashboard, as a ConfigMap for Grafana's sidecar.
  dashboard: false
  # Labels by which Prometheus selects the PodMonitor and the PrometheusRule.
  labels: {}
