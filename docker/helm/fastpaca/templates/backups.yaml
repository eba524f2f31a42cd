{{- /* The backup runner. Like the nodes, it is the plain manifest with the values applied. */}}
{{- if (.Values.backups).destination }}
{{- $name := include "fastpaca.name" . }}
{{- $backups := .Values.backups }}
{{- $runner := .Files.Get "files/backups.yaml" | replace ": fastpaca-backups" (printf ": %s-backups" $name) | fromYaml }}
{{- $pod := $runner.spec.template.spec }}
{{- $container := first $pod.containers }}

{{- /* The command and its resources */}}
{{- $args := append (initial $container.args) $backups.destination }}
{{- with $backups.every }}{{ $args = append $args (print "--every=" .) }}{{ end }}
{{- with $backups.keep }}{{ $args = append $args (print "--keep=" .) }}{{ end }}
{{- $_ := set $container "args" $args }}
{{- with $backups.resources }}{{ $_ = set $container "resources" . }}{{ end }}
{{- $scratch := (first $pod.volumes).ephemeral.volumeClaimTemplate.spec }}
{{- with $backups.scratchSize }}{{ $_ = set $scratch.resources.requests "storage" . }}{{ end }}
{{- with .Values.storage.className }}{{ $_ = set $scratch "storageClassName" . }}{{ end }}

{{- /* The destination. A directory without a volume of its own would be lost with the pod. */}}
{{- if hasPrefix "/" $backups.destination }}
  {{- $claim := required "backups.destination is a directory, so set backups.existingClaim." $backups.existingClaim }}
  {{- $_ = set $pod "volumes" (append $pod.volumes (dict "name" "destination" "persistentVolumeClaim" (dict "claimName" $claim))) }}
  {{- $_ = set $container "volumeMounts" (append $container.volumeMounts (dict "name" "destination" "mountPath" $backups.destination)) }}
{{- end }}
{{- $_ = unset $container "envFrom" }}
{{- with $backups.existingSecret }}{{ $_ = set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}{{ end }}

{{- /* The connection to the nodes. A later variable replaces an earlier one of the same name. */}}
{{- include "fastpaca.makeClient" (list . $pod) }}
{{- $env := dict }}
{{- range $container.env }}{{ $_ = set $env .name . }}{{ end }}
{{- range $key, $value := $backups.env }}
  {{- $_ = set $env $key (dict "name" $key (ternary "value" "valueFrom" (kindIs "string" $value)) $value) }}
{{- end }}
{{- $_ = set $container "env" list }}
{{- range $env }}{{ $_ = set $container "env" (append $container.env .) }}{{ end }}

{{- /* The runner's own podSpec. Its lists extend those of the pod. */}}
{{- $podSpec := default dict $backups.podSpec }}
{{- $volumes := $pod.volumes }}
{{- $_ = mergeOverwrite $pod (deepCopy $podSpec) }}
{{- $_ = set $container "volumeMounts" (concat $container.volumeMounts (default list $backups.volumeMounts)) }}
{{- $_ = set $pod "containers" (prepend (dig "containers" list $podSpec) $container) }}
{{- $_ = set $pod "volumes" (concat $volumes (dig "volumes" list $podSpec)) }}
{{- $annotations := deepCopy (default dict $backups.podAnnotations) }}
{{- with .Values.secrets }}{{ $_ = set $annotations "checksum/secrets" (toJson . | sha256sum) }}{{ end }}
{{- with $annotations }}{{ $_ = set $runner.spec.template.metadata "annotations" . }}{{ end }}
{{ toYaml $runner }}
{{- end }}
