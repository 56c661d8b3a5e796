{{- /* The image's configuration files, as a ConfigMap so that they can be inspected and changed. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "miraft.name" . }}-config
  labels: {{- include "miraft.labels" (dict "root" . "part" "config") | nindent 4 }}
data:
  {{- (.Files.Glob "config/*.toml").AsConfig | nindent 2 }}
