{{- /* Refuses a change of `mode`, which would start an empty cluster and leave the data in unused volumes. */ -}}
{{- $other := ternary "storage" "server" (eq (include "miraft.mode" .) "servers") -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-%s" (include "miraft.name" .) $other) -}}
{{- fail "`mode` of a release cannot be changed: keep the one that it has, or install another release beside it" -}}
{{- end -}}
