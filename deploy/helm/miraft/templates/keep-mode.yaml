{{- /* Refuses a change of `mode`, which would start an empty cluster and leave the data in unused volumes. */ -}}
{{- $other := ternary "storage" "server" (eq (include "miraft.mode" .) "servers") -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-%s" (include "miraft.name" .) $other) -}}
{{- fail "`mode` of a release cannot be changed: keep the one that it has, or install another release beside it" -}}
{{- end -}}
{{- $claim := printf "data-%s-%s-0" (include "miraft.name" .) $other -}}
{{- if and .Release.IsInstall (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) -}}
{{- $mode := ternary "servers" "parts" (eq $other "server") -}}
{{- fail (printf "the volume claim %s has the data of an earlier release: add --set mode=%s, or delete its claims" $claim $mode) -}}
{{- end -}}
