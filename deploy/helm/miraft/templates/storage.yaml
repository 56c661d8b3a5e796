{{- if eq (include "miraft.mode" .) "parts" }}
{{- $part := dict "root" . "part" "storage" "values" .Values.storage -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "miraft.name" . }}-storage
  labels: {{- include "miraft.labels" $part | nindent 4 }}
spec:
  serviceName: {{ include "miraft.name" . }}-storage
  replicas: {{ .Values.storage.replicas }}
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
        - name: storage
          {{- include "miraft.container" $part | nindent 10 }}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: http, containerPort: 8080}
          env:
            - name: MIRAFT_STORAGE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MIRAFT_STORAGE_ADVERTISE
              value: $(MIRAFT_STORAGE_NAME).{{ include "miraft.domain" $part }}:7400
            - name: MIRAFT_STORAGE_META
              value: {{ include "miraft.metaAddresses" . }}
            {{- include "miraft.options" (dict "part" "storage" "options" .Values.storage.options) | nindent 12 }}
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
  {{- include "miraft.claim" .Values.storage | nindent 2 }}
{{- end }}
