{{- /* The name of the objects. A parent chart may give the release's name to its own, so a subchart adds its name. */}}
{{- define "fastpaca.name" }}
  {{- $default := ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) .Chart.IsRoot }}
  {{- $name := default $default .Values.fullnameOverride }}
  {{- /* Kubernetes accepts a longer name for a StatefulSet, but then creates no pods. */}}
  {{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
    {{- fail (printf "%s cannot name the objects: set fullnameOverride to at most 52 lower-case letters, digits and hyphens, beginning with a letter." $name) }}
  {{- end }}
  {{- $name }}
{{- end }}

{{- /*
Makes a pod a client of the nodes. It takes a list of the chart's context and the pod's spec, and changes that spec:
the first container gets the nodes' image, address, key and certificate, and the pod their placement and user.
*/}}
{{- define "fastpaca.makeClient" }}
  {{- $values := (first .).Values }}
  {{- $name := include "fastpaca.name" (first .) }}
  {{- $pod := last . }}
  {{- $container := first $pod.containers }}
  {{- $_ := set $container "image" $values.image }}

  {{- $key := dict "secretKeyRef" (dict "name" (default $name $values.existingSecret) "key" "FASTPACA_API_KEY") }}
  {{- $env := append (default list $container.env) (dict "name" "FASTPACA_API_KEY" "valueFrom" $key) }}
  {{- if $values.settings.FASTPACA_TLS_CERT }}
    {{- /* The nodes' certificate covers the headless Service. */}}
    {{- $env = append $env (dict "name" "FASTPACA_URL" "value" (printf "https://%s-nodes:4000" $name)) }}
    {{- $authority := default $values.settings.FASTPACA_TLS_CERT $values.settings.FASTPACA_TLS_CA }}
    {{- $env = append $env (dict "name" "FASTPACA_TLS_CA" "value" $authority) }}
    {{- with $values.filesSecret }}
      {{- /* Only the certificate is mounted, and none of the nodes' keys. */}}
      {{- $items := list (dict "key" (base $authority) "path" (base $authority)) }}
      {{- $volume := dict "name" "files" "secret" (dict "secretName" . "items" $items) }}
      {{- $_ = set $pod "volumes" (append (default list $pod.volumes) $volume) }}
      {{- $mount := dict "name" "files" "mountPath" "/etc/fastpaca" "readOnly" true }}
      {{- $_ = set $container "volumeMounts" (append (default list $container.volumeMounts) $mount) }}
    {{- end }}
  {{- else }}
    {{- $env = append $env (dict "name" "FASTPACA_URL" "value" (printf "http://%s:4000" $name)) }}
  {{- end }}
  {{- $_ = set $container "env" $env }}

  {{- $inherited := pick (default dict $values.podSpec) "imagePullSecrets" "nodeSelector" "tolerations" "securityContext" }}
  {{- if hasKey $inherited "securityContext" }}
    {{- $_ = set $pod "securityContext" (omit $pod.securityContext "runAsUser" "runAsGroup" "fsGroup") }}
  {{- end }}
  {{- $_ = mergeOverwrite $pod (deepCopy $inherited) }}
{{- end }}

{{- /* The name of a CronJob has at most 52 characters. */}}
{{- define "fastpaca.expireName" -}}
{{ include "fastpaca.name" . | trunc 45 | trimSuffix "-" }}-expire
{{- end }}
