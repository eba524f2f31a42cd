{{- /* The daily `fastpaca expire`. Its pod is restricted as the backup runner's is. */}}
{{- if (.Values.retention).after }}
{{- $name := include "fastpaca.name" . }}
{{- $retention := .Values.retention }}
{{- $runner := (.Files.Get "files/backups.yaml" | fromYaml).spec.template.spec }}
{{- $pod := pick $runner "automountServiceAccountToken" "enableServiceLinks" "securityContext" }}
{{- $_ := merge $pod (pick (default dict .Values.podSpec) "imagePullSecrets" "nodeSelector" "tolerations") }}
{{- $container := pick (first $runner.containers) "securityContext" }}
{{- if hasKey (default dict .Values.podSpec) "securityContext" }}
  {{- $_ = set $pod "securityContext" (mergeOverwrite (omit $pod.securityContext "runAsUser" "runAsGroup" "fsGroup") (default dict .Values.podSpec.securityContext)) }}
{{- end }}

{{- $args := list "expire" (print "--after=" $retention.after) }}
{{- with $retention.grace }}{{ $args = append $args (print "--grace=" .) }}{{ end }}
{{- with $retention.prefix }}{{ $args = append $args (print "--prefix=" .) }}{{ end }}
{{- range $retention.metadata }}{{ $args = append $args (print "--metadata=" .) }}{{ end }}
{{- range $retention.exceptMetadata }}{{ $args = append $args (print "--except-metadata=" .) }}{{ end }}

{{- /* The nodes' certificate covers the headless Service. Only the certificate is mounted, and none of their keys. */}}
{{- if .Values.settings.FASTPACA_TLS_CERT }}
  {{- $authority := default .Values.settings.FASTPACA_TLS_CERT .Values.settings.FASTPACA_TLS_CA }}
  {{- $args = concat $args (list (printf "--url=https://%s-nodes:4000" $name) (print "--ca=" $authority)) }}
  {{- with .Values.filesSecret }}
    {{- $items := list (dict "key" (base $authority) "path" (base $authority)) }}
    {{- $_ = set $pod "volumes" (list (dict "name" "files" "secret" (dict "secretName" . "items" $items))) }}
    {{- $_ = set $container "volumeMounts" (list (dict "name" "files" "mountPath" "/etc/fastpaca" "readOnly" true)) }}
  {{- end }}
{{- else }}
  {{- $args = append $args (printf "--url=http://%s:4000" $name) }}
{{- end }}

{{- $key := dict "secretKeyRef" (dict "name" (default $name .Values.existingSecret) "key" "FASTPACA_API_KEY") }}
{{- $_ = set $container "name" "expire" }}
{{- $_ = set $container "image" .Values.image }}
{{- $_ = set $container "args" $args }}
{{- $_ = set $container "env" (list (dict "name" "FASTPACA_API_KEY" "valueFrom" $key)) }}
{{- $_ = set $container "resources" (dict "limits" (dict "cpu" "0.5" "memory" "128Mi")) }}
{{- $_ = set $pod "restartPolicy" "Never" }}
{{- $_ = set $pod "containers" (list $container) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* The name of a CronJob has at most 52 characters. */}}
  name: {{ $name | trunc 45 | trimSuffix "-" }}-expire
spec:
  schedule: {{ default "@daily" $retention.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            app: {{ $name }}-expire
        spec: {{- toYaml $pod | nindent 10 }}
{{- end }}
