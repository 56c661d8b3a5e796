{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "miraft.secretName" . -}}
{{- $old := lookup "v1" "Secret" .Release.Namespace $name -}}
{{- $kept := dig "data" "password" "" ($old | default dict) | b64dec -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "miraft.labels" (dict "root" . "part" "proxy") | nindent 4 }}
  annotations:
    # The volumes outlive the release, and their cluster goes on asking for this password.
    helm.sh/resource-policy: keep
type: Opaque
stringData:
  password: {{ .Values.auth.password | default $kept | default (randAlphaNum 32) | quote }}
{{- end }}
