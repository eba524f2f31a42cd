{{- /* The daily `fastpaca expire`. Its pod is restricted as the backup runner's is. */}}
{{- if (.Values.retention).after }}
{{- $name := include "fastpaca.name" . }}
{{- $retention := .Values.retention }}

{{- $args := list "expire" (print "--after=" $retention.after) }}
{{- with $retention.grace }}{{ $args = append $args (print "--grace=" .) }}{{ end }}
{{- with $retention.prefix }}{{ $args = append $args (print "--prefix=" .) }}{{ end }}
{{- range $retention.metadata }}{{ $args = append $args (print "--metadata=" .) }}{{ end }}
{{- range $retention.exceptMetadata }}{{ $args = append $args (print "--except-metadata=" .) }}{{ end }}

{{- $runner := (.Files.Get "files/backups.yaml" | fromYaml).spec.template.spec }}
{{- $container := pick (first $runner.containers) "securityContext" }}
{{- $_ := set $container "name" "expire" }}
{{- $_ = set $container "args" $args }}
{{- $_ = set $container "resources" (dict "limits" (dict "cpu" "0.5" "memory" "128Mi")) }}
{{- $pod := pick $runner "automountServiceAccountToken" "enableServiceLinks" "securityContext" }}
{{- $_ = set $pod "restartPolicy" "Never" }}
{{- $_ = set $pod "containers" (list $container) }}
{{- include "fastpaca.makeClient" (list . $pod) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "fastpaca.expireName" . }}
spec:
  schedule: {{ default "@daily" $retention.schedule | quote }}
  {{- /* A run is safe to interrupt, and one that is stuck must not block the next. */}}
  concurrencyPolicy: Replace
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            app: {{ $name }}-expire
        spec: {{- toYaml $pod | nindent 10 }}
{{- end }}
