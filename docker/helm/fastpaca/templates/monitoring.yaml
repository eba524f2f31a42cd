{{- $name := include "fastpaca.name" . }}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.podMonitor }}
{{- /* The alerts expect this job, and tell clusters apart by their label. */}}
{{- $job := dict "targetLabel" "job" "replacement" "fastpaca" }}
{{- $cluster := dict "targetLabel" "cluster" "replacement" $name }}
{{- $instance := dict "targetLabel" "instance" "sourceLabels" (list "__meta_kubernetes_pod_name") }}
{{- $scheme := ternary "http" "https" (empty .Values.settings.FASTPACA_TLS_CERT) }}
{{- $endpoint := dict "port" "http" "scheme" $scheme "relabelings" (list $job $cluster $instance) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ toJson $monitoring.labels }}
spec:
  selector:
    matchLabels:
      app: {{ quote $name }}
  podMetricsEndpoints:
    {{- list (mergeOverwrite $endpoint $monitoring.endpoint) | toYaml | nindent 4 }}
{{- if (.Values.backups).destination }}
{{- $backupsJob := dict "targetLabel" "job" "replacement" "fastpaca-backups" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-backups
  labels: {{ toJson $monitoring.labels }}
spec:
  selector:
    matchLabels:
      app: {{ $name }}-backups
  podMetricsEndpoints:
    - port: metrics
      relabelings: {{ toJson (list $backupsJob $cluster $instance) }}
{{- end }}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels: {{ toJson $monitoring.labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
  {{- if and $monitoring.podMonitor (.Values.backups).destination }}
    # Only the chart knows that a runner should exist, even if its pod has never started.
    - name: fastpaca-backups
      rules:
        - alert: FastpacaBackupsNeverStarted
          expr: absent_over_time(up{job="fastpaca-backups", namespace="{{ .Release.Namespace }}", cluster="{{ $name }}"}[2d])
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ .Release.Namespace }} {{ $name }}: the backup runner has not started"
            description: "`kubectl describe pod -l app={{ $name }}-backups` says why."
            runbook_url: "docs/operations.md#backups_down"
  {{- end }}
  {{- if (.Values.retention).after }}
    {{- $cronJob := include "fastpaca.expireName" . }}
    {{- $of := printf "{namespace=%q, cronjob=%q}" .Release.Namespace $cronJob }}
    # No run has succeeded since the last one was started. These metrics come from kube-state-metrics.
    - name: fastpaca-retention
      rules:
        - alert: FastpacaRetentionFailing
          expr: >-
            max(kube_cronjob_status_last_schedule_time{{ $of }})
            > max(kube_cronjob_status_last_successful_time{{ $of }} or vector(0))
          for: 26h
          labels:
            severity: warning
          annotations:
            summary: "{{ .Release.Namespace }} {{ $name }}: the job that sets retention periods does not succeed"
            description: "`kubectl logs -l app={{ $name }}-expire` says why."
            runbook_url: "docs/guides/retention.md#run-it-daily"
  {{- end }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    grafana_dashboard: "1"
data:
  fastpaca.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
