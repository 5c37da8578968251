{{- $name := include "lsfs.name" . }}
{{- $families := ternary "PreferDualStack" "SingleStack" .Values.ipv6 }}
# Clients bootstrap here, at a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
spec:
  ipFamilyPolicy: {{ $families }}
  selector: {{- include "lsfs.selector" . | nindent 4 }}
  ports:
    - {name: clients, port: 8400}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "lsfs.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  ipFamilyPolicy: {{ $families }}
  selector: {{- include "lsfs.selector" . | nindent 4 }}
  ports:
    - {name: clients, port: 8400}
    - {name: nodes, port: 8401}
{{- if .Values.external.enabled }}
{{- range $i := until (int .Values.replicas) }}
{{- $host := printf "%s-%d.%s" $name $i $.Values.external.domain }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $i }}-external
  labels: {{- include "lsfs.labels" $ | nindent 4 }}
  annotations: {{ merge dict $.Values.external.annotations (dict "external-dns.alpha.kubernetes.io/hostname" $host) | toJson }}
spec:
  type: {{ $.Values.external.type }}
  # A node may lead partitions before it is ready.
  publishNotReadyAddresses: true
  ipFamilyPolicy: {{ $families }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $i }}
  ports:
    - name: external
      port: 9094
      {{- if eq $.Values.external.type "NodePort" }}
      nodePort: {{ add $.Values.external.firstNodePort $i }}
      {{- end }}
{{- end }}
{{- end }}
