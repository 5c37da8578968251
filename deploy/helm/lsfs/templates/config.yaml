{{- include "lsfs.check" . }}
{{- $name := include "lsfs.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $state := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-state" $name) | dig "data" dict }}
{{- /* A removed node's directory is never used again, so its pod gets the next one on the same volume. */}}
{{- $removals := omit $state "replicas" }}
{{- range $i := untilStep $replicas (int (include "lsfs.replicasBefore" .)) 1 }}
{{- $pod := printf "%s-%d" $name $i }}
{{- $_ := set $removals $pod (get $removals $pod | int | add1 | toString) }}
{{- end }}
# How often each pod was removed. It outlives the release, as the volumes do.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-state
  labels: {{- include "lsfs.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{ merge (dict "replicas" (toString $replicas)) $removals | toJson }}
---
# What differs between pods or depends on their number is here, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
data:
  {{- range $i := until $replicas }}
  {{- $pod := printf "%s-%d" $name $i }}
  {{ $pod }}.toml: |
    data-dir = "/data/node-{{ get $removals $pod | int }}"
    {{- if gt $replicas 1 }}
    start-join-addrs = {{ include "lsfs.seeds" (list $ 8401) | splitList "," | toJson }}
    {{- end }}
    {{- with $.Values.external }}
    {{- if .enabled }}
    [[listener]]
    name = "external"
    bind = "{{ include "lsfs.anyHost" $ }}:9094"
    advertise = "{{ $pod }}.{{ .domain }}:{{ eq .type "NodePort" | ternary (add .firstNodePort $i) 9094 }}"
    {{- end }}
    {{- end }}
  {{- end }}
  {{- if .Values.auth.enabled }}
  # With the first line there always is an ACL, so that whatever none allows is denied.
  policy.csv: |
    p, CN={{ $name }}, *, admin
    {{- range .Values.auth.acls }}
    {{- . | nindent 4 }}
    {{- end }}
  {{- end }}
