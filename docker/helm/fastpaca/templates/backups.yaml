{{- /* The backup runner. Like the nodes, it is the plain manifest with the values applied. */}}
{{- if (.Values.backups).destination }}
{{- $name := include "fastpaca.name" . }}
{{- $backups := .Values.backups }}
{{- $runner := .Files.Get "files/backups.yaml" | replace ": fastpaca-backups" (printf ": %s-backups" $name) | fromYaml }}
{{- $pod := $runner.spec.template.spec }}
{{- $container := first $pod.containers }}
{{- $volumes := $pod.volumes }}
{{- $mounts := $container.volumeMounts }}

{{- /* The command and its resources */}}
{{- $_ := set $container "image" .Values.image }}
{{- $args := append (initial $container.args) $backups.destination }}
{{- with $backups.every }}{{ $args = append $args (print "--every=" .) }}{{ end }}
{{- with $backups.keep }}{{ $args = append $args (print "--keep=" .) }}{{ end }}
{{- $_ = set $container "args" $args }}
{{- with $backups.resources }}{{ $_ = set $container "resources" . }}{{ end }}
{{- $scratch := (first $volumes).ephemeral.volumeClaimTemplate.spec }}
{{- with $backups.scratchSize }}{{ $_ = set $scratch.resources.requests "storage" . }}{{ end }}
{{- with .Values.storage.className }}{{ $_ = set $scratch "storageClassName" . }}{{ end }}

{{- /* The destination. A directory without a volume of its own would be lost with the pod. */}}
{{- if hasPrefix "/" $backups.destination }}
  {{- $claim := required "backups.destination is a directory, so set backups.existingClaim." $backups.existingClaim }}
  {{- $volumes = append $volumes (dict "name" "destination" "persistentVolumeClaim" (dict "claimName" $claim)) }}
  {{- $mounts = append $mounts (dict "name" "destination" "mountPath" $backups.destination) }}
{{- end }}
{{- $_ = unset $container "envFrom" }}
{{- with $backups.existingSecret }}{{ $_ = set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}{{ end }}

{{- /* The connection to the nodes. Their certificate covers the headless Service. */}}
{{- $env := dict }}
{{- range $container.env }}{{ $_ = set $env .name . }}{{ end }}
{{- $_ = set $env.FASTPACA_API_KEY.valueFrom.secretKeyRef "name" (default $name .Values.existingSecret) }}
{{- $_ = set $env.FASTPACA_URL "value" (printf "http://%s:4000" $name) }}
{{- if .Values.settings.FASTPACA_TLS_CERT }}
  {{- $authority := default .Values.settings.FASTPACA_TLS_CERT .Values.settings.FASTPACA_TLS_CA }}
  {{- $_ = set $env.FASTPACA_URL "value" (printf "https://%s-nodes:4000" $name) }}
  {{- $_ = set $env "FASTPACA_TLS_CA" (dict "name" "FASTPACA_TLS_CA" "value" $authority) }}
  {{- with .Values.filesSecret }}
    {{- /* Only the certificate is mounted, and none of the nodes' keys. */}}
    {{- $items := list (dict "key" (base $authority) "path" (base $authority)) }}
    {{- $volumes = append $volumes (dict "name" "files" "secret" (dict "secretName" . "items" $items)) }}
    {{- $mounts = append $mounts (dict "name" "files" "mountPath" "/etc/fastpaca" "readOnly" true) }}
  {{- end }}
{{- end }}
{{- range $key, $value := $backups.env }}
  {{- $_ = set $env $key (dict "name" $key (ternary "value" "valueFrom" (kindIs "string" $value)) $value) }}
{{- end }}
{{- $_ = set $container "env" list }}
{{- range $env }}{{ $_ = set $container "env" (append $container.env .) }}{{ end }}

{{- /* The pod. It pulls the same image as the nodes, and runs as the same user. */}}
{{- $inherited := pick (default dict .Values.podSpec) "imagePullSecrets" "nodeSelector" "tolerations" "securityContext" }}
{{- if hasKey $inherited "securityContext" }}
  {{- $_ = set $pod "securityContext" (omit $pod.securityContext "runAsUser" "runAsGroup" "fsGroup") }}
{{- end }}
{{- $podSpec := default dict $backups.podSpec }}
{{- $_ = mergeOverwrite $pod (deepCopy $inherited) (deepCopy $podSpec) }}
{{- $_ = set $container "volumeMounts" (concat $mounts (default list $backups.volumeMounts)) }}
{{- $_ = set $pod "containers" (prepend (dig "containers" list $podSpec) $container) }}
{{- $_ = set $pod "volumes" (concat $volumes (dig "volumes" list $podSpec)) }}
{{- $annotations := deepCopy (default dict $backups.podAnnotations) }}
{{- with .Values.secrets }}{{ $_ = set $annotations "checksum/secrets" (toJson . | sha256sum) }}{{ end }}
{{- with $annotations }}{{ $_ = set $runner.spec.template.metadata "annotations" . }}{{ end }}
{{ toYaml $runner }}
{{- end }}
