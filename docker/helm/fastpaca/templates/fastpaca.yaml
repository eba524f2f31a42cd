{{- /*
The chart has no manifests of its own. It reads the plain ones, which `fastpaca advise` generates, renames the objects,
and applies the values. Dictionaries are references, so `set` changes the object that is printed.
*/}}
{{- $name := include "fastpaca.name" . }}
{{- /* A subchart used to take the release's name. Under another one, its nodes would start with empty volumes. */}}
{{- if and .Release.IsUpgrade (not .Chart.IsRoot) (not .Values.fullnameOverride) }}
  {{- range dig "spec" "template" "spec" "containers" list (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
    {{- if eq .name "fastpaca" }}
      {{- fail (printf "To keep the volumes of the StatefulSet %s, set %s.fullnameOverride to that name." $.Release.Name $.Chart.Name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $plain := .Files.Get "files/fastpaca.yaml" }}
{{- $objects := dict }}
{{- range regexReplaceAll "(?m)^( *(?:name|serviceName|app)): fastpaca(.*)$" $plain (printf "${1}: \"%s${2}\"" $name) | splitList "\n---\n" }}
  {{- $object := fromYaml . }}
  {{- $_ := required "files/fastpaca.yaml must link to the plain manifests. Did Git check out symbolic links?" $object.kind }}
  {{- $_ = set $objects (printf "%s/%s" $object.kind $object.metadata.name) $object }}
{{- end }}
{{- $nodes := (get $objects (print "StatefulSet/" $name)).spec }}
{{- $pod := $nodes.template.spec }}
{{- $container := first $pod.containers }}
{{- $replicas := int .Values.replicas }}
{{- $annotations := deepCopy .Values.podAnnotations }}

{{- /* Size and placement */}}
{{- $_ := set $nodes "replicas" $replicas }}
{{- $_ = set $container "image" .Values.image }}
{{- /*
null removes only what values.yaml has, so that file repeats the resources and the user. After --reuse-values from an
older chart they are empty, and the plain ones stay.
*/}}
{{- $podSpec := default dict .Values.podSpec }}
{{- if ne (toJson .Values.resources) "{}" }}{{ $_ = set $container "resources" .Values.resources }}{{ end }}
{{- if hasKey $podSpec "securityContext" }}
  {{- $_ = set $pod "securityContext" (omit $pod.securityContext "runAsUser" "runAsGroup" "fsGroup") }}
{{- end }}
{{- $claim := (first $nodes.volumeClaimTemplates).spec }}
{{- with .Values.storage.size }}{{ $_ = set $claim.resources.requests "storage" . }}{{ end }}
{{- with .Values.storage.className }}{{ $_ = set $claim "storageClassName" . }}{{ end }}
{{- if eq .Values.antiAffinity "preferred" }}
  {{- $term := first $pod.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution }}
  {{- $terms := list (dict "weight" 100 "podAffinityTerm" $term) }}
  {{- $_ = set $pod.affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $terms) }}
{{- end }}
{{- if eq (toString .Values.zoneSpread) "required" }}
  {{- $_ = mergeOverwrite (first $pod.topologySpreadConstraints) (dict "whenUnsatisfiable" "DoNotSchedule" "minDomains" 3) }}
{{- end }}
{{- $_ = mergeOverwrite $pod (deepCopy $podSpec) }}
{{- $_ = set $pod "containers" (prepend (dig "containers" list $podSpec) $container) }}
{{- if or (eq $replicas 1) (not .Values.disruptionBudget) }}
  {{- $_ = unset $objects (print "PodDisruptionBudget/" $name) }}
{{- end }}

{{- /* Secrets. A single node gets the cluster secret too, so that others can join it later. */}}
{{- if .Values.existingSecret }}
  {{- if .Values.secrets }}{{ fail "Set either existingSecret or secrets, not both." }}{{ end }}
  {{- $_ = unset $objects (print "Secret/" $name) }}
  {{- $_ = set (first $container.envFrom).secretRef "name" .Values.existingSecret }}
{{- else }}
  {{- $secret := get $objects (print "Secret/" $name) }}
  {{- range keys $secret.stringData | sortAlpha }}
    {{- $_ = required (printf "Set existingSecret, or secrets.%s." .) (get $.Values.secrets .) }}
  {{- end }}
  {{- /* Unlike with stringData, an upgrade removes a key that is no longer in the values. */}}
  {{- $_ = set (unset $secret "stringData") "data" dict }}
  {{- range $key, $value := .Values.secrets }}{{ $_ = set $secret.data $key (b64enc $value) }}{{ end }}
  {{- $_ = set $annotations "checksum/secrets" (toJson .Values.secrets | sha256sum) }}
{{- end }}
{{- with .Values.filesSecret }}
  {{- $volume := dict "name" "files" "secret" (dict "secretName" . "defaultMode" 0440) }}
  {{- $_ = set $pod "volumes" (append (default list $pod.volumes) $volume) }}
  {{- $mount := dict "name" "files" "mountPath" "/etc/fastpaca" "readOnly" true }}
  {{- $_ = set $container "volumeMounts" (append $container.volumeMounts $mount) }}
{{- end }}

{{- /* Settings. More than half of the nodes must bootstrap together, or two halves could each form a cluster. */}}
{{- $env := dict }}
{{- range $container.env }}{{ $_ = set $env .name . }}{{ end }}
{{- $_ = set $env.FASTPACA_CLUSTER_SEED "value" (replace "fastpaca" $name $env.FASTPACA_CLUSTER_SEED.value) }}
{{- if eq $replicas 1 }}{{ $_ = unset $env "FASTPACA_CLUSTER_SEED" }}{{ end }}
{{- with .Values.zoneLabel }}
  {{- /* A missing label would silently leave the nodes without zones. */}}
  {{- if and (eq . "topology.kubernetes.io/zone") (semverCompare "<1.35.0-0" $.Capabilities.KubeVersion.Version) }}
    {{- fail (printf "zoneLabel: Kubernetes gives pods the label %s only from version 1.35 on. Name a label that you set yourself." .) }}
  {{- end }}
  {{- $label := dict "fieldRef" (dict "fieldPath" (printf "metadata.labels['%s']" .)) }}
  {{- $_ = set $env "FASTPACA_ZONE" (dict "name" "FASTPACA_ZONE" "valueFrom" $label) }}
{{- end }}
{{- $majority := ternary (dict "FASTPACA_CLUSTER_SIZE" (div $replicas 2 | add1)) dict (gt $replicas 5) }}
{{- range $key, $value := mergeOverwrite $majority .Values.settings }}
  {{- /* toString would write 86400000 as 8.64e+07. */}}
  {{- $_ = set $env $key (dict "name" $key "value" (ternary $value (toJson $value) (kindIs "string" $value))) }}
{{- end }}
{{- $_ = set $container "env" list }}
{{- range $env }}{{ $_ = set $container "env" (append $container.env .) }}{{ end }}
{{- if .Values.settings.FASTPACA_TLS_CERT }}
  {{- range pick $container "startupProbe" "readinessProbe" "livenessProbe" }}{{ $_ = set .httpGet "scheme" "HTTPS" }}{{ end }}
{{- end }}

{{- /* Nodes with and without TLS cannot connect. The first restarted pod would never be ready, and stall the rollout. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and .Release.IsUpgrade (gt (int (dig "spec" "replicas" 0 $running)) 1) }}
  {{- $probe := (first $running.spec.template.spec.containers).readinessProbe }}
  {{- if ne (dig "httpGet" "scheme" "HTTP" $probe) (dig "httpGet" "scheme" "HTTP" $container.readinessProbe) }}
    {{- fail (printf "To turn TLS on or off, all nodes must restart together. Stop them with `kubectl delete statefulset %s --cascade=foreground`, which keeps the volumes, and repeat this upgrade." $name) }}
  {{- end }}
{{- end }}

{{- /* A PodMonitor selects a port by its name. */}}
{{- $_ = set (first $container.ports) "name" "http" }}
{{- with $annotations }}{{ $_ = set $nodes.template.metadata "annotations" . }}{{ end }}
{{- range $objects }}
---
{{ toYaml . }}
{{- end }}
