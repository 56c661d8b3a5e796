{{- if eq (include "miraft.mode" .) "parts" }}
{{- $part := dict "root" . "part" "proxy" "values" .Values.proxy -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "miraft.name" . }}-proxy
  labels: {{- include "miraft.labels" $part | nindent 4 }}
spec:
  # Proxies have no state; a StatefulSet is used only for its stable names.
  serviceName: {{ include "miraft.name" . }}-proxy
  replicas: {{ .Values.proxy.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "miraft.selector" $part | nindent 6 }}
  template:
    metadata: {{- include "miraft.podMetadata" $part | nindent 6 }}
    spec:
      {{- include "miraft.pod" $part | nindent 6 }}
      {{- include "miraft.tlsIssuer" $part | trim | nindent 6 }}
      containers:
        - name: proxy
          {{- include "miraft.container" $part | nindent 10 }}
          ports:
            - {name: cluster, containerPort: {{ .Values.proxy.clusterPort }}}
            - {name: plain, containerPort: {{ .Values.proxy.plainPort }}}
            {{- with include "miraft.sentinelPort" . }}
            - {name: sentinel, containerPort: {{ . }}}
            {{- end }}
            - {name: http, containerPort: 8080}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "miraft.proxyEnvironment" $part | nindent 12 }}
            {{- include "miraft.securityEnvironment" $part | trim | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/miraft, readOnly: true}
            {{- include "miraft.tlsMount" $part | trim | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ include "miraft.name" . }}-config}
        {{- include "miraft.tlsVolume" $part | trim | nindent 8 }}
{{- end }}
