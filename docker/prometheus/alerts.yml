# Made by `fastpaca advise alerts`; what each threshold means and where it comes from is in docs/advise-reference.md,
# what to do in docs/operations.md.
# Scrape every node's /metrics as job "fastpaca". severity: warning = act soon, critical = act now.
# Scrape the backup runner as job "fastpaca-backups".
# Several clusters in one job need a label `cluster`, or a `namespace` each.
groups:
  - name: fastpaca
    rules:
      - alert: FastpacaMemory
        expr: "(process_resident_memory_bytes / fastpaca_available_memory_bytes) > 0.8"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: resident memory, of what the node may use above 80 %"
          description: "Is {{ $value | humanizePercentage }}. move to a machine with more memory, or make the FASTPACA_*_CACHE_BYTES smaller."
          runbook_url: "docs/operations.md#memory"
      - alert: FastpacaMemoryCritical
        expr: "(process_resident_memory_bytes / fastpaca_available_memory_bytes) > 0.85"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: resident memory, of what the node may use above 85 %"
          description: "Is {{ $value | humanizePercentage }}. move to a machine with more memory, or make the FASTPACA_*_CACHE_BYTES smaller."
          runbook_url: "docs/operations.md#memory"
      - alert: FastpacaHostMemory
        expr: "(1 - fastpaca_host_memory_available_bytes / fastpaca_host_memory_bytes) > 0.85"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: memory of all processes on the machine above 85 %"
          description: "Is {{ $value | humanizePercentage }}. find who has it (`top -o %MEM`), or move to a machine with more."
          runbook_url: "docs/operations.md#host_memory"
      - alert: FastpacaHostMemoryCritical
        expr: "(1 - fastpaca_host_memory_available_bytes / fastpaca_host_memory_bytes) > 0.95"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: memory of all processes on the machine above 95 %"
          description: "Is {{ $value | humanizePercentage }}. find who has it (`top -o %MEM`), or move to a machine with more."
          runbook_url: "docs/operations.md#host_memory"
      - alert: FastpacaHostCpu
        expr: "((rate(fastpaca_host_cpu_seconds_total[5m]) + rate(fastpaca_host_stolen_cpu_seconds_total[5m])) / fastpaca_host_cores) > 0.85"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: CPU of all processes on the machine above 85 %"
          description: "Is {{ $value | humanizePercentage }}. find who uses it (`top`), and move them or the node."
          runbook_url: "docs/operations.md#host_cpu"
      - alert: FastpacaHostCpuCritical
        expr: "((rate(fastpaca_host_cpu_seconds_total[5m]) + rate(fastpaca_host_stolen_cpu_seconds_total[5m])) / fastpaca_host_cores) > 0.95"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: CPU of all processes on the machine above 95 %"
          description: "Is {{ $value | humanizePercentage }}. find who uses it (`top`), and move them or the node."
          runbook_url: "docs/operations.md#host_cpu"
      - alert: FastpacaCpuThrottled
        expr: "(rate(fastpaca_throttled_cpu_periods_total[5m]) / rate(fastpaca_cpu_periods_total[5m])) > 0.25"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: periods in which the container's CPU quota held the node back above 25 %"
          description: "Is {{ $value | humanizePercentage }}. raise the container's CPU limit: a burst uses it up within a period, though the average is low."
          runbook_url: "docs/operations.md#cpu_throttled"
      - alert: FastpacaFsync
        expr: "(1000 * histogram_quantile(0.99, rate(fastpaca_journal_fsync_seconds_bucket[5m]))) > 10"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: journal fsync, 99th percentile above 10 ms"
          description: "Is {{ $value | humanize }}. give the journal a faster disk (NVMe), of its own; look for neighbours that write."
          runbook_url: "docs/operations.md#fsync"
      - alert: FastpacaFsyncCritical
        expr: "(1000 * histogram_quantile(0.99, rate(fastpaca_journal_fsync_seconds_bucket[5m]))) > 100"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: journal fsync, 99th percentile above 100 ms"
          description: "Is {{ $value | humanize }}. give the journal a faster disk (NVMe), of its own; look for neighbours that write."
          runbook_url: "docs/operations.md#fsync"
      - alert: FastpacaCpu
        expr: "(rate(process_cpu_seconds_total[5m]) / fastpaca_available_cores) > 0.7"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: CPU, of the cores the node may use above 70 %"
          description: "Is {{ $value | humanizePercentage }}. move to a machine with more cores; at the largest, add nodes."
          runbook_url: "docs/operations.md#cpu"
      - alert: FastpacaCpuCritical
        expr: "(rate(process_cpu_seconds_total[5m]) / fastpaca_available_cores) > 0.8"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: CPU, of the cores the node may use above 80 %"
          description: "Is {{ $value | humanizePercentage }}. move to a machine with more cores; at the largest, add nodes."
          runbook_url: "docs/operations.md#cpu"
      - alert: FastpacaAppendLatency
        expr: "(histogram_quantile(0.95, rate(fastpaca_append_latency_ms_bucket[5m]))) > 100"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: append latency, 95th percentile above 100 ms"
          description: "Is {{ $value | humanize }}. look for the cause: a machine that others keep busy, a slow disk, a busy CPU, or too many concurrent requests."
          runbook_url: "docs/operations.md#append_latency"
      - alert: FastpacaAppendLatencyCritical
        expr: "(histogram_quantile(0.95, rate(fastpaca_append_latency_ms_bucket[5m]))) > 1000"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: append latency, 95th percentile above 1,000 ms"
          description: "Is {{ $value | humanize }}. look for the cause: a machine that others keep busy, a slow disk, a busy CPU, or too many concurrent requests."
          runbook_url: "docs/operations.md#append_latency"
      - alert: FastpacaWindowLatency
        expr: "(histogram_quantile(0.95, rate(fastpaca_window_latency_ms_bucket[5m]))) > 100"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: window latency, 95th percentile above 100 ms"
          description: "Is {{ $value | humanize }}. raise FASTPACA_MESSAGE_CACHE_BYTES if reads miss it, then more CPU."
          runbook_url: "docs/operations.md#window_latency"
      - alert: FastpacaWindowLatencyCritical
        expr: "(histogram_quantile(0.95, rate(fastpaca_window_latency_ms_bucket[5m]))) > 1000"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: window latency, 95th percentile above 1,000 ms"
          description: "Is {{ $value | humanize }}. raise FASTPACA_MESSAGE_CACHE_BYTES if reads miss it, then more CPU."
          runbook_url: "docs/operations.md#window_latency"
      - alert: FastpacaOverload
        expr: "(rate(fastpaca_overloaded_total[5m]) + rate(fastpaca_rate_limited_total[5m]) + rate(fastpaca_connections_refused_total[5m])) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: requests and connections turned away above 0/s"
          description: "Is {{ $value | humanize }}. raise FASTPACA_MAX_INFLIGHT_REQUESTS, FASTPACA_MAX_CONNECTIONS or the rate limit if CPU and memory allow; else more CPU."
          runbook_url: "docs/operations.md#overload"
      - alert: FastpacaOverloadCritical
        expr: "(rate(fastpaca_overloaded_total[5m]) + rate(fastpaca_rate_limited_total[5m]) + rate(fastpaca_connections_refused_total[5m])) > 10"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: requests and connections turned away above 10/s"
          description: "Is {{ $value | humanize }}. raise FASTPACA_MAX_INFLIGHT_REQUESTS, FASTPACA_MAX_CONNECTIONS or the rate limit if CPU and memory allow; else more CPU."
          runbook_url: "docs/operations.md#overload"
      - alert: FastpacaErrors
        expr: "(sum without (status) (rate(fastpaca_http_requests_total{status=\"5xx\"}[5m])) / sum without (status) (rate(fastpaca_http_requests_total[5m]))) > 0.01"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: responses that are server errors above 1 %"
          description: "Is {{ $value | humanizePercentage }}. read the logs for what fails; with overload above, it is that."
          runbook_url: "docs/operations.md#errors"
      - alert: FastpacaErrorsCritical
        expr: "(sum without (status) (rate(fastpaca_http_requests_total{status=\"5xx\"}[5m])) / sum without (status) (rate(fastpaca_http_requests_total[5m]))) > 0.05"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: responses that are server errors above 5 %"
          description: "Is {{ $value | humanizePercentage }}. read the logs for what fails; with overload above, it is that."
          runbook_url: "docs/operations.md#errors"
      - alert: FastpacaDisk
        expr: "(1 - fastpaca_disk_free_bytes / fastpaca_disk_size_bytes) > 0.8"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: disk used, of the data directory's disk above 80 %"
          description: "Is {{ $value | humanizePercentage }}. make the disk larger, or move the node to one that is."
          runbook_url: "docs/operations.md#disk"
      - alert: FastpacaDiskCritical
        expr: "(1 - fastpaca_disk_free_bytes / fastpaca_disk_size_bytes) > 0.9"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: disk used, of the data directory's disk above 90 %"
          description: "Is {{ $value | humanizePercentage }}. make the disk larger, or move the node to one that is."
          runbook_url: "docs/operations.md#disk"
      - alert: FastpacaDiskDays
        expr: "(fastpaca_disk_free_bytes / clamp_min(-86400 * deriv(fastpaca_disk_free_bytes[1d]), 1)) < 30"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: time until the disk is full, at its growth so far below 30 days"
          description: "Is {{ $value | humanize }} days. make the disk larger, or keep less: FASTPACA_TAIL_KEEP with an archive."
          runbook_url: "docs/operations.md#disk_days"
      - alert: FastpacaDiskDaysCritical
        expr: "(fastpaca_disk_free_bytes / clamp_min(-86400 * deriv(fastpaca_disk_free_bytes[1d]), 1)) < 7"
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: time until the disk is full, at its growth so far below 7 days"
          description: "Is {{ $value | humanize }} days. make the disk larger, or keep less: FASTPACA_TAIL_KEEP with an archive."
          runbook_url: "docs/operations.md#disk_days"
      - alert: FastpacaDiskFullCritical
        expr: "(fastpaca_disk_full) > 0"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: appends rejected for lack of disk space above 0"
          description: "Is {{ $value | humanize }}. free space below FASTPACA_DATA_DIR now; appends resume automatically once there is some."
          runbook_url: "docs/operations.md#disk_full"
      - alert: FastpacaStreams
        expr: "(fastpaca_streams / fastpaca_stream_limit) > 0.8"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: open streams, of FASTPACA_STREAM_MAX_CONNECTIONS above 80 %"
          description: "Is {{ $value | humanizePercentage }}. raise FASTPACA_STREAM_MAX_CONNECTIONS; a stream takes little memory (advise explain memory.streams)."
          runbook_url: "docs/operations.md#streams"
      - alert: FastpacaStreamsCritical
        expr: "(fastpaca_streams / fastpaca_stream_limit) > 0.95"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: open streams, of FASTPACA_STREAM_MAX_CONNECTIONS above 95 %"
          description: "Is {{ $value | humanizePercentage }}. raise FASTPACA_STREAM_MAX_CONNECTIONS; a stream takes little memory (advise explain memory.streams)."
          runbook_url: "docs/operations.md#streams"
      - alert: FastpacaConnections
        expr: "(fastpaca_connections / fastpaca_connection_limit) > 0.8"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: open connections, of FASTPACA_MAX_CONNECTIONS above 80 %"
          description: "Is {{ $value | humanizePercentage }}. raise FASTPACA_MAX_CONNECTIONS, or have clients keep fewer."
          runbook_url: "docs/operations.md#connections"
      - alert: FastpacaConnectionsCritical
        expr: "(fastpaca_connections / fastpaca_connection_limit) > 0.95"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: open connections, of FASTPACA_MAX_CONNECTIONS above 95 %"
          description: "Is {{ $value | humanizePercentage }}. raise FASTPACA_MAX_CONNECTIONS, or have clients keep fewer."
          runbook_url: "docs/operations.md#connections"
      - alert: FastpacaArchiveBacklog
        expr: "(fastpaca_raft_pending_flush_messages) > 50000"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: messages not yet in Postgres above 50,000"
          description: "Is {{ $value | humanize }}. look at Postgres: is it up, are its connections used up, is its disk slow? docs/archive.md says what may stop it."
          runbook_url: "docs/operations.md#archive_backlog"
      - alert: FastpacaArchiveBacklogCritical
        expr: "(fastpaca_raft_pending_flush_messages) > 500000"
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: messages not yet in Postgres above 500,000"
          description: "Is {{ $value | humanize }}. look at Postgres: is it up, are its connections used up, is its disk slow? docs/archive.md says what may stop it."
          runbook_url: "docs/operations.md#archive_backlog"
      - alert: FastpacaArchiveStopped
        expr: "(max_over_time(fastpaca_archive_stopped_conversations[10m])) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: conversations that are no longer archived above 0"
          description: "Is {{ $value | humanize }}. the archive holds something else for them (archive_conflict in the log): `fastpaca archive verify --conversation ID` names what differs."
          runbook_url: "docs/operations.md#archive_stopped"
      - alert: FastpacaTrimsRefused
        expr: "(increase(fastpaca_trims_refused_total[1h])) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: trims rejected in an hour, because Postgres lacks events that were archived above 0"
          description: "Is {{ $value | humanize }}. Postgres has lost rows (a standby promoted too early, an older restore, another database): `fastpaca archive verify` names them; the nodes keep what they have and send it again."
          runbook_url: "docs/operations.md#trims_refused"
      - alert: FastpacaEntriesLost
        expr: "(increase(fastpaca_lost_entries_total[1h])) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: log entries in an hour that replicas had acknowledged and lost above 0"
          description: "Is {{ $value | humanize }}. a disk lost what it had confirmed: `acknowledged_entries_lost` in the log names the node; replace that disk, or turn off its volatile write cache."
          runbook_url: "docs/operations.md#entries_lost"
      - alert: FastpacaDiskDamage
        expr: "(fastpaca_damaged_files > 0 or increase(fastpaca_damaged_reads_total[1h])) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: damaged files that were found in an hour, or are not repaired yet above 0"
          description: "Is {{ $value | humanize }}. run `fastpaca scrub`, which finds all damage now and repairs what another replica has, and check the disk's health."
          runbook_url: "docs/operations.md#disk_damage"
      - alert: FastpacaLostMessagesCritical
        expr: "(fastpaca_lost_conversations) > 0"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: conversations with a damaged message that no replica in reach has above 0"
          description: "Is {{ $value | humanize }}. replace no node: start those that are down, list the conversations with `fastpaca scrub`, and run `fastpaca repair --from DESTINATION`."
          runbook_url: "docs/operations.md#lost_messages"
      - alert: FastpacaReplicasDifferCritical
        expr: "(fastpaca_differing_conversations) > 0"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: conversations on which two replicas differ above 0"
          description: "Is {{ $value | humanize }}. replace no node yet: `fastpaca scrub --list` names the nodes and the conversations; export them from each node first."
          runbook_url: "docs/operations.md#replicas_differ"
      - alert: FastpacaReplicasNotCompared
        expr: "(fastpaca_uncompared_groups) > 0"
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: groups whose replicas could not be compared above 0"
          description: "Is {{ $value | humanize }}. `fastpaca scrub --list` says why: start the nodes that are down, or finish the upgrade."
          runbook_url: "docs/operations.md#replicas_not_compared"
      - alert: FastpacaErasureLate
        expr: "(fastpaca_erasure_late_seconds) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: seconds that an erasure is overdue above 0"
          description: "Is {{ $value | humanize }}. `GET /v1/erasures/N` says what it waits for: bring that node back or remove it, or let the archive delete."
          runbook_url: "docs/operations.md#erasure_late"
      - alert: FastpacaTurnsWaiting
        expr: "(fastpaca_oldest_due_seconds) > 300"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: seconds that a due conversation has waited for a worker above 300"
          description: "Is {{ $value | humanize }}. `GET /v1/conversations?queue=due&order=oldest` lists them: start or add the workers that reply to them."
          runbook_url: "docs/operations.md#turns_waiting"
      - alert: FastpacaGroupsHaltedCritical
        expr: "(fastpaca_groups_halted) > 0"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: Raft groups that could not apply a committed log entry above 0"
          description: "Is {{ $value | humanize }}. `group_halted` in the log names the group and the cause: restart the node; if the group halts again, report the bug and upgrade to the fix."
          runbook_url: "docs/operations.md#groups_halted"
      - alert: FastpacaClockWrong
        expr: "(fastpaca_clock_wrong) > 0"
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: clocks that are 5 seconds or more from those of most nodes above 0"
          description: "Is {{ $value | humanize }}. synchronise the machine's clock with NTP: until then the node uses the time of the others."
          runbook_url: "docs/operations.md#clock_wrong"
      - alert: FastpacaNodeDemoted
        expr: "(max_over_time(fastpaca_demoted[2m]) > 0) > 0"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: demotions of the node above 0"
          description: "Is {{ $value | humanize }}. `fastpaca cluster status` says why it leads no groups: check its CPU and its network, and take it out of the load balancer while it is slow."
          runbook_url: "docs/operations.md#node_demoted"
      - alert: FastpacaGroupsWithoutLeaderCritical
        expr: "(257 - sum by (job, cluster, namespace) (fastpaca_group_leaders)) > 0"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: Raft groups without a leader above 0"
          description: "Is {{ $value | humanize }}. bring lost nodes back: a group without a majority takes no writes."
          runbook_url: "docs/operations.md#groups_without_leader"
      - alert: FastpacaLinks
        expr: "(count by (job, cluster, namespace) (fastpaca_peer_links_up) - 1 - on(job, cluster, namespace) group_right fastpaca_peer_links_up) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: other nodes that a node has no link to above 0"
          description: "Is {{ $value | humanize }}. look at `fastpaca cluster status`: a node is down, or the network between two of them."
          runbook_url: "docs/operations.md#links"
      - alert: FastpacaLeaderBalance
        expr: "(max by (job, cluster, namespace) (fastpaca_group_leaders) / avg by (job, cluster, namespace) (fastpaca_group_leaders unless ignoring (reason) fastpaca_demoted > 0)) > 1.5"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: leaders on the node with most of them, of an even share above 1.5 ×"
          description: "Is {{ $value | humanize }}. the cluster evens leaders out by itself over the nodes that are up and active: look for one that is draining, undrain or remove it."
          runbook_url: "docs/operations.md#leader_balance"
      - alert: FastpacaZoneRisk
        expr: "(max by (job, cluster, namespace) (fastpaca_groups_at_zone_risk > 0)) > 0"
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: Raft groups that would lose their majority with one zone above 0"
          description: "Is {{ $value | humanize }}. `fastpaca cluster status` says why: every node needs a zone, and there must be at least three zones."
          runbook_url: "docs/operations.md#zone_risk"
      - alert: FastpacaCertificateExpiry
        expr: "(clamp_min((fastpaca_certificate_expiry_timestamp_seconds > 0) - time(), 0) / 86400 unless fastpaca_certificate_expiry_timestamp_seconds - time() > (fastpaca_certificate_lifetime_seconds < 30 * 86400) / 4) < 14"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: time until the TLS certificate expires below 14 days"
          description: "Is {{ $value | humanize }} days. renew the certificate, and restart the nodes one at a time: a node reads it only when it starts."
          runbook_url: "docs/operations.md#certificate_expiry"
      - alert: FastpacaCertificateExpiryCritical
        expr: "(clamp_min((fastpaca_certificate_expiry_timestamp_seconds > 0) - time(), 0) / 86400 unless fastpaca_certificate_expiry_timestamp_seconds - time() > (fastpaca_certificate_lifetime_seconds < 30 * 86400) / 4) < 2"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: time until the TLS certificate expires below 2 days"
          description: "Is {{ $value | humanize }} days. renew the certificate, and restart the nodes one at a time: a node reads it only when it starts."
          runbook_url: "docs/operations.md#certificate_expiry"
      - alert: FastpacaLogLinesDropped
        expr: "(increase(fastpaca_log_lines_dropped_total[1h])) > 0"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: log lines that were dropped recently above 0"
          description: "Is {{ $value | humanize }}. check what reads the node's standard error: the container runtime, journald or the log collector."
          runbook_url: "docs/operations.md#log_lines_dropped"
      - alert: FastpacaBackupsFailing
        expr: "(fastpaca_backup_failing_seconds / 60) > 8"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: time for which every backup round has failed above 8 min"
          description: "Is {{ $value | printf `%.0f` }} minutes. `backup_failed` in the runner's log names the cause."
          runbook_url: "docs/operations.md#backups_failing"
      - alert: FastpacaBackupLate
        expr: "(clamp_min(time() - (max by (job, cluster, namespace) ((max_over_time(fastpaca_backup_newest_timestamp_seconds[2d]) != 0) + last_over_time(fastpaca_backup_interval_seconds[2d]) + (last_over_time(fastpaca_backup_rest_seconds[2d]) or 0 * last_over_time(fastpaca_backup_interval_seconds[2d]))) or min by (job, cluster, namespace) (min_over_time(timestamp(fastpaca_backup_interval_seconds)[2d:5m])) + 21600), 0) / 3600) > 0.5"
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: time by which the next backup is overdue above 0.5 h"
          description: "Is {{ $value | printf `%.1f` }} hours. check that `fastpaca backups run` is running; `backup_failed` in its log names the cause."
          runbook_url: "docs/operations.md#backup_late"
      - alert: FastpacaBackupLateCritical
        expr: "(clamp_min(time() - (max by (job, cluster, namespace) ((max_over_time(fastpaca_backup_newest_timestamp_seconds[2d]) != 0) + last_over_time(fastpaca_backup_interval_seconds[2d]) + (last_over_time(fastpaca_backup_rest_seconds[2d]) or 0 * last_over_time(fastpaca_backup_interval_seconds[2d]))) or min by (job, cluster, namespace) (min_over_time(timestamp(fastpaca_backup_interval_seconds)[2d:5m])) + 21600), 0) / 3600) > 6"
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: time by which the next backup is overdue above 6 h"
          description: "Is {{ $value | printf `%.1f` }} hours. check that `fastpaca backups run` is running; `backup_failed` in its log names the cause."
          runbook_url: "docs/operations.md#backup_late"
      - alert: FastpacaFullBackupLate
        expr: "(clamp_min(time() - (fastpaca_backup_newest_full_timestamp_seconds != 0) - fastpaca_backup_interval_seconds - 86400, 0) / 3600) > 6"
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: time by which the daily full backup is overdue above 6 h"
          description: "Is {{ $value | printf `%.1f` }} hours. `backup_failed` in the runner's log names the cause, such as a lost message or too little scratch space."
          runbook_url: "docs/operations.md#full_backup_late"
      - alert: FastpacaErasuresLostCritical
        expr: "(fastpaca_backup_lost_erasures) > 0"
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: erasures that the backups record, but the cluster has lost above 0"
          description: "Is {{ $value | humanize }}. find out whether volumes were rolled back; `fastpaca backups reapply-erasures DESTINATION --dry-run` lists the erasures."
          runbook_url: "docs/operations.md#erasures_lost"
      - alert: FastpacaNodeDown
        expr: "up{job=\"fastpaca\"} == 0"
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: not scraped"
          description: "Start it again; a cluster of three goes on with two."
          runbook_url: "docs/operations.md#node_down"
      - alert: FastpacaBackupsDown
        expr: "avg_over_time(up{job=\"fastpaca-backups\"}[10m]) < 0.5 or (group by (job, cluster, namespace) (last_over_time(up{job=\"fastpaca-backups\"}[2d])) unless on (job, cluster, namespace) up{job=\"fastpaca-backups\"}) or changes(fastpaca_backup_start_timestamp_seconds[9m]) > 1"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: the backup runner is not scraped, or keeps restarting"
          description: "Read its log, and start it again."
          runbook_url: "docs/operations.md#backups_down"
      - alert: FastpacaClustersMixed
        expr: "sum by (job, cluster, namespace) (fastpaca_group_leaders) > 300"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.namespace }} {{ . }}{{ end }}{{ with $labels.cluster }} {{ . }}{{ end }}: several clusters have the same labels"
          description: "Give the targets of each a label cluster: alerts about groups, links and leaders are wrong until then."
          runbook_url: "docs/operations.md#clusters_mixed"
