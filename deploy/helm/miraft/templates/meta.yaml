{{- if eq (include "miraft.mode" .) "parts" }}
{{- $part := dict "root" . "part" "meta" "values" .Values.meta -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "miraft.name" . }}-meta
  labels: {{- include "miraft.labels" $part | nindent 4 }}
spec:
  serviceName: {{ include "miraft.name" . }}-meta
  replicas: {{ .Values.meta.replicas }}
  # Meta node ids start at 1.
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  # Let a restarted meta node catch up before the next one is stopped.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "miraft.selector" $part | nindent 6 }}
  template:
    metadata: {{- include "miraft.podMetadata" $part | nindent 6 }}
    spec:
      {{- include "miraft.pod" $part | nindent 6 }}
      {{- include "miraft.tlsIssuer" $part | trim | nindent 6 }}
      containers:
        - name: meta
          {{- include "miraft.container" $part | nindent 10 }}
          ports:
            - {name: grpc, containerPort: 7300}
            - {name: http, containerPort: 8080}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MIRAFT_META_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: MIRAFT_META_ADVERTISE
              value: $(POD_NAME).{{ include "miraft.domain" $part }}:7300
            - name: MIRAFT_META_PEERS
              value: {{ include "miraft.metaPeers" . }}
            {{- include "miraft.metaEnvironment" (dict "root" . "nodes" .Values.storage.replicas) | nindent 12 }}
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
  {{- include "miraft.claim" .Values.meta | nindent 2 }}
{{- end }}
