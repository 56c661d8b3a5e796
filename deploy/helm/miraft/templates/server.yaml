{{- if eq (include "miraft.mode" .) "servers" }}
{{- $part := dict "root" . "part" "server" "values" .Values.servers -}}
{{- /* The first start waits for as many servers as a group has replicas, or for all servers if there are several groups. */ -}}
{{- $nodes := .Values.servers.replicas -}}
{{- if eq (int .Values.meta.groups) 1 }}{{ $nodes = min $nodes .Values.meta.replication }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "miraft.name" . }}-server
  labels: {{- include "miraft.labels" $part | nindent 4 }}
spec:
  serviceName: {{ include "miraft.name" . }}-server
  replicas: {{ .Values.servers.replicas }}
  podManagementPolicy: Parallel
  # A ready pod has caught up. This pause lets clients find the new leaders before the next pod is stopped.
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "miraft.selector" $part | nindent 6 }}
  template:
    metadata: {{- include "miraft.podMetadata" $part | nindent 6 }}
    spec:
      {{- include "miraft.pod" $part | nindent 6 }}
      {{- include "miraft.tlsIssuer" $part | trim | nindent 6 }}
      containers:
        - name: server
          {{- include "miraft.container" $part | nindent 10 }}
          ports:
            - {name: cluster, containerPort: {{ .Values.proxy.clusterPort }}}
            - {name: plain, containerPort: {{ .Values.proxy.plainPort }}}
            {{- with include "miraft.sentinelPort" . }}
            - {name: sentinel, containerPort: {{ . }}}
            {{- end }}
            - {name: http, containerPort: 8080}
            - {name: http-storage, containerPort: 8081}
            - {name: http-meta, containerPort: 8082}
            - {name: storage, containerPort: 7400}
            - {name: meta, containerPort: 7300}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # A new pod on the volume of a retired server joins as a new server.
            - name: MIRAFT_INSTANCE
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: MIRAFT_SERVER_ADVERTISE
              value: $(POD_NAME).{{ include "miraft.domain" $part }}
            - name: MIRAFT_SERVER_JOIN
              value: {{ include "miraft.join" . }}
            {{- include "miraft.options" (dict "part" "server" "options" .Values.servers.options) | nindent 12 }}
            {{- include "miraft.metaEnvironment" (dict "root" . "nodes" $nodes) | nindent 12 }}
            {{- include "miraft.options" (dict "part" "storage" "options" .Values.storage.options) | nindent 12 }}
            {{- include "miraft.proxyEnvironment" $part | nindent 12 }}
            {{- include "miraft.securityEnvironment" $part | trim | nindent 12 }}
            {{- include "miraft.archiveEnvironment" $part | trim | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/miraft, readOnly: true}
            - {name: data, mountPath: /var/lib/miraft}
            {{- include "miraft.tlsMount" $part | trim | nindent 12 }}
            {{- include "miraft.archiveMount" $part | trim | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ include "miraft.name" . }}-config}
        {{- include "miraft.tlsVolume" $part | trim | nindent 8 }}
        {{- include "miraft.archiveVolume" $part | trim | nindent 8 }}
  {{- include "miraft.claim" .Values.servers | nindent 2 }}
{{- end }}
