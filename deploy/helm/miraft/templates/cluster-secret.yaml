{{- with include "miraft.ownSecret" . }}
{{- $kept := dig "data" "secret" "" (lookup "v1" "Secret" $.Release.Namespace . | default dict) -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  labels: {{- include "miraft.labels" (dict "root" $ "part" "admin") | nindent 4 }}
type: Opaque
# `helm template` cannot see this Secret and makes another, which must not replace that of running pods.
immutable: true
data:
  secret: {{ $kept | default (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
