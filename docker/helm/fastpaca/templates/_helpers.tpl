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
