{{- define "lsfs.command" -}}
{{ include "lsfs.container" . }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
env:
  - {name: PROGLOG_SERVER, value: {{ include "lsfs.seeds" (list . 8400) | quote }}}
{{- if .Values.tls.enabled }}
  {{- include "lsfs.tlsEnv" . | nindent 2 }}
volumeMounts:
  - {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{- $name := include "lsfs.name" . }}
{{- $before := int (include "lsfs.replicasBefore" .) }}
{{- if lt (int .Values.replicas) $before }}
{{- if .Release.IsInstall }}
{{- fail (printf "the kept volumes have a cluster of %d nodes: install with that many replicas, or delete the volumes and the ConfigMap %s-state" $before $name) }}
{{- end }}
# Moves the replicas off the pods that go, one pod at a time. If it fails, Helm leaves the StatefulSet as it is.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  labels: {{- include "lsfs.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "lsfs.labels" . | nindent 8 }}
    spec:
      {{- include "lsfs.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        {{- range $i := untilStep (int .Values.replicas) $before 1 | toStrings | reverse }}
        - name: remove-{{ $i }}
          args: [cluster, remove, --if-member, {{ $name }}-{{ $i }}]
          {{- include "lsfs.command" $ | nindent 10 }}
        {{- end }}
      containers:
        - name: wait
          args: [cluster, status, --wait=3600, --nodes={{ .Values.replicas }}]
          {{- include "lsfs.command" . | nindent 10 }}
      {{- if .Values.tls.enabled }}
      volumes:
        {{- include "lsfs.tlsVolume" . | nindent 8 }}
      {{- end }}
{{- end }}
