{{- if include "miraft.tlsGenerated" . }}
{{- if or .Values.tls.issuerRef .Values.tls.existingSecret }}
{{- fail "give only one of tls.generate, tls.issuerRef and tls.existingSecret" }}
{{- end }}
{{- $name := printf "%s-authority" (include "miraft.name" .) -}}
{{- $data := get (lookup "v1" "Secret" .Release.Namespace $name | default dict) "data" -}}
{{- if not $data }}
{{- /* `miraft certs` needs this start of the name, the name in UTF-8, which the underscore causes, and the key in
PKCS#8, which Helm only writes for Ed25519. */ -}}
{{- $made := genCAWithKey "Miraft authority from_helm" 3650 (genPrivateKey "ed25519") -}}
{{- $data = dict "ca.crt" (b64enc $made.Cert) "ca.key" (b64enc $made.Key) -}}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "miraft.labels" (dict "root" . "part" "admin") | nindent 4 }}
type: Opaque
# `helm template` cannot see this Secret and makes another authority, which must not replace that of running pods.
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}
