{{- $name := include "lsfs.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # No node is ready before most have started. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "lsfs.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "lsfs.selector" . | nindent 8 }}
      annotations:
        checksum/external: {{ pick .Values.external "enabled" "type" "domain" "firstNodePort" | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "lsfs.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "lsfs.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "lsfs.selector" . | nindent 20 }}
          {{- end }}
      {{- if .Values.rackAwareness.enabled }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "lsfs.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: lsfs
          {{- include "lsfs.container" . | nindent 10 }}
          args:
            - up
            - --config=/config/$(POD).toml
            - --node-name=$(POD)
            - --bind-addr={{ include "lsfs.anyHost" . }}:8401
            - --advertise-addr=$(POD).{{ include "lsfs.domain" . }}
            {{- if .Values.tls.enabled }}
            - --server-tls-cert-file=/tls/tls.crt
            - --server-tls-key-file=/tls/tls.key
            - --peer-tls-cert-file=/tls/tls.crt
            - --peer-tls-key-file=/tls/tls.key
            - --peer-tls-ca-file=/tls/ca.crt
            {{- else }}
            - --insecure
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --server-tls-ca-file=/tls/ca.crt
            - --acl-policy-file=/config/policy.csv
            - {{ prepend .Values.auth.superUsers (printf "User:CN=%s" $name) | join ";" | printf "--super-users=%s" | quote }}
            {{- end }}
            {{- with .Values.store.url }}
            - {{ printf "--store=%s" . | quote }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if .Values.rackAwareness.enabled }}
            - {name: LSFS_RACK, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            {{- if .Values.rackAwareness.fetchFromFollower }}
            - {name: LSFS_FETCH_FROM_FOLLOWER, value: "true"}
            {{- end }}
            # For commands in `kubectl exec`.
            - {name: PROGLOG_SERVER, value: "$(POD).{{ include "lsfs.domain" . }}:8400"}
            {{- if .Values.tls.enabled }}
            {{- include "lsfs.tlsEnv" . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.store.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: clients, containerPort: 8400}
            - {name: nodes, containerPort: 8401}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
          # Recovery after a crash may take long.
          startupProbe:
            httpGet: {path: /healthz, port: clients, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: clients, scheme: {{ $scheme }}}
            timeoutSeconds: 10
            failureThreshold: 6
          # This node has a quorum and its replicas are in sync, so an update may go on to the next pod.
          readinessProbe:
            httpGet: {path: /readyz, port: clients, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /config, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- if .Values.tls.enabled }}
        {{- include "lsfs.tlsVolume" . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "lsfs.selector" . | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
