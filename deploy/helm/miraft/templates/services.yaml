{{- $parts := splitList " " (include "miraft.parts" .) -}}
{{- $clients := dict "cluster" .Values.proxy.clusterPort "plain" .Values.proxy.plainPort -}}
{{- with include "miraft.sentinelPort" . }}{{ $_ := set $clients "sentinel" . }}{{ end -}}
{{- $ports := dict "meta" (dict "grpc" 7300) "storage" (dict "grpc" 7400) "proxy" $clients -}}
{{- $_ := set $ports "server" (merge (dict "http-storage" 8081 "http-meta" 8082) $clients) -}}
{{- /* Headless services for the pods' DNS names. The names must resolve before the pods are ready, or no pod would become ready. */ -}}
{{- range $part := $parts }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "miraft.name" $ }}-{{ $part }}
  labels: {{- include "miraft.labels" (dict "root" $ "part" $part) | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "miraft.selector" (dict "root" $ "part" $part) | nindent 4 }}
  ports:
    {{- range $name, $port := get $ports $part }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
    - {name: http, port: 8080, targetPort: http}
---
{{- end }}
# The service that clients connect to: it leads to any ready proxy.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "miraft.name" . }}
  labels: {{- include "miraft.labels" (dict "root" . "part" (last $parts)) | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "miraft.selector" (dict "root" . "part" (last $parts)) | nindent 4 }}
  ports:
    - {name: cluster, port: {{ .Values.proxy.clusterPort }}, targetPort: cluster}
    - {name: plain, port: {{ .Values.proxy.plainPort }}, targetPort: plain}
    {{- with $clients.sentinel }}
    - {name: sentinel, port: {{ . }}, targetPort: sentinel}
    {{- end }}
