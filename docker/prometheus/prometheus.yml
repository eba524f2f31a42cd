# Prometheus for docker/compose.cluster.yaml. For another cluster, list its nodes. If one name resolves to all
# nodes, use it instead of the list, so that new nodes are found:
#     dns_sd_configs: [{names: [fastpaca.internal], type: A, port: 4000}]
# With FASTPACA_METRICS_PUBLIC=false the job also needs a key: authorization: {credentials_file: ...}
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: fastpaca
    static_configs:
      - targets: ["fastpaca-1:4000", "fastpaca-2:4000", "fastpaca-3:4000"]
        # Distinguishes this cluster from others that you scrape.
        labels: {cluster: main}
  # The backup runner. It is found by name, so that no alert fires if its profile is off. In production, list it
  # under static_configs, so that an alert fires even if it has never started.
  - job_name: fastpaca-backups
    dns_sd_configs: [{names: [backups], type: A, port: 4002}]
    relabel_configs: [{target_label: cluster, replacement: main}]
