{{- if and (include "miraft.tlsMode" .) (not .Values.tls.existingSecret) (not .Values.tls.generate) }}
{{- $issuer := required "tls.cluster needs tls.generate, tls.issuerRef or tls.existingSecret" (.Values.tls.issuerRef | default nil) }}
{{- $name := include "miraft.name" . }}
{{- range $part := append (splitList " " (include "miraft.parts" .)) "admin" }}
{{- $about := dict "root" $ "part" $part }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $part }}
  labels: {{- include "miraft.labels" $about | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ $part }}-tls
  issuerRef: {{- toYaml $issuer | nindent 4 }}
  commonName: {{ $name }}-{{ $part }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  uris:
    {{- range ternary (list "proxy" "storage" "meta") (list $part) (eq $part "server") }}
    - urn:miraft:role:{{ . }}
    {{- end }}
  {{- if has $part (list "proxy" "server") }}
  # The names under which clients reach the proxies, in case they use TLS too.
  dnsNames:
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - "*.{{ include "miraft.domain" $about }}"
  {{- end }}
{{- end }}
{{- end }}
