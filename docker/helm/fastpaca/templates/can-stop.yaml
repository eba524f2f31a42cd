{{- /*
The check before an upgrade. A hook runs before Helm changes any object, so its pod takes the keys, settings and
certificates of the running nodes. Only its image is new, since the running one may lack the command.
*/}}
{{- if and .Values.checkBeforeUpgrade .Release.IsUpgrade }}
{{- $name := include "fastpaca.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* A single node has no majority to keep. */}}
{{- if gt (int (dig "spec" "replicas" 0 $running)) 1 }}
{{- $nodes := $running.spec.template.spec }}
{{- $node := first $nodes.containers }}

{{- /*
`helm rollback` runs no such hook. An upgrade to an image that another has followed is a rollback too, or comes after
one. That image may lack the command.
*/}}
{{- $firstUsed := dict }}
{{- range (lookup "apps/v1" "ControllerRevision" .Release.Namespace "").items }}
  {{- if eq (dig "metadata" "labels" "app" "" .) $name }}
    {{- $image := (first .data.spec.template.spec.containers).image }}
    {{- $times := list .metadata.creationTimestamp (get $firstUsed $image) | compact }}
    {{- $_ := set $firstUsed $image (sortAlpha $times | first) }}
  {{- end }}
{{- end }}
{{- $isRollback := and (hasKey $firstUsed .Values.image) (lt (get $firstUsed .Values.image) (values $firstUsed | sortAlpha | last)) }}

{{- /* A rollout of a bad setting stalls at its first pod. The upgrade that undoes the setting replaces that pod first. */}}
{{- $status := default dict $running.status }}
{{- $isStalled := and (ne (get $status "currentRevision") (get $status "updateRevision")) (eq (int $status.updatedReplicas) 1) }}

{{- if not (or $isRollback $isStalled) }}
{{- $container := pick $node "env" "envFrom" "securityContext" }}
{{- $_ := set $container "name" "can-stop" }}
{{- $_ = set $container "image" .Values.image }}
{{- $_ = set $container "args" (list "cluster" "can-stop" "--wait=30" (printf "--url=%s-nodes:4000" $name)) }}
{{- /* A namespace with a quota rejects pods without resources. */}}
{{- $_ = set $container "resources" (dict "limits" (dict "cpu" "0.5" "memory" "128Mi")) }}
{{- $mounts := list }}
{{- range $node.volumeMounts }}{{ if ne .name "data" }}{{ $mounts = append $mounts . }}{{ end }}{{ end }}
{{- $_ = set $container "volumeMounts" $mounts }}
{{- $pod := pick $nodes "automountServiceAccountToken" "enableServiceLinks" "imagePullSecrets" "nodeSelector" "securityContext" "serviceAccountName" "tolerations" "volumes" }}
{{- with (.Values.podSpec).imagePullSecrets }}{{ $_ = set $pod "imagePullSecrets" . }}{{ end }}
{{- $_ = set $pod "restartPolicy" "Never" }}
{{- $_ = set $pod "containers" (list $container) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-can-stop
  annotations:
    helm.sh/hook: pre-upgrade
    # A failed check stays, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app: {{ $name }}-can-stop
    spec: {{- toYaml $pod | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
