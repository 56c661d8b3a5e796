{{- /* Evict one pod at a time, and none while another is catching up, so that meta and every group keep a majority. */ -}}
{{- range $part := splitList " " (include "miraft.parts" .) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "miraft.name" $ }}-{{ $part }}
  labels: {{- include "miraft.labels" (dict "root" $ "part" $part) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "miraft.selector" (dict "root" $ "part" $part) | nindent 6 }}
---
{{- end }}
