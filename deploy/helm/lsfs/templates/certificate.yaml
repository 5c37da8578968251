{{- if and .Values.tls.enabled .Values.tls.issuerRef }}
{{- $name := include "lsfs.name" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "lsfs.labels" . | nindent 4 }}
spec:
  secretName: {{ include "lsfs.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ $name }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  dnsNames:
    - "*.{{ include "lsfs.domain" . }}"
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    {{- if .Values.external.enabled }}
    - "*.{{ .Values.external.domain }}"
    {{- end }}
{{- end }}
