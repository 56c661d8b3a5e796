{{- if .Values.networkPolicy.enabled }}
{{- /* Internal ports are open only to the release's pods; health, metrics and client ports are open to all. */ -}}
{{- $inner := dict "meta" (list 7300) "storage" (list 7400) "server" (list 7300 7400) -}}
{{- $clients := list .Values.proxy.clusterPort .Values.proxy.plainPort (include "miraft.sentinelPort" .) | compact -}}
{{- $open := dict "server" (concat (list 8080 8081 8082) $clients) -}}
{{- range $part := without (splitList " " (include "miraft.parts" .)) "proxy" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "miraft.name" $ }}-{{ $part }}
  labels: {{- include "miraft.labels" (dict "root" $ "part" $part) | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "miraft.selector" (dict "root" $ "part" $part) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $.Chart.Name }}
              app.kubernetes.io/instance: {{ $.Release.Name }}
      ports:
        {{- range get $inner $part }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
    - ports:
        {{- range get $open $part | default (list 8080) }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
---
{{- end }}
{{- end }}
