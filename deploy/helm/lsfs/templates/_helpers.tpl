{{- define "lsfs.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-lsfs" .Release.Name) (contains "lsfs" .Release.Name)) -}}
{{- if gt (len $name) 48 }}{{ fail (printf "the name %s has over 48 characters: set fullnameOverride" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* Each pod's host name is below it. */}}
{{- define "lsfs.domain" -}}
{{ include "lsfs.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The first three pods, which no scale-down removes. Takes the context and a port. */}}
{{- define "lsfs.seeds" -}}
{{- $root := first . }}{{ $port := last . -}}
{{- range $i := until 3 }}{{ if $i }},{{ end }}{{ include "lsfs.name" $root }}-{{ $i }}.{{ include "lsfs.domain" $root }}:{{ $port }}{{ end -}}
{{- end }}

{{- define "lsfs.selector" -}}
app.kubernetes.io/name: lsfs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{- define "lsfs.labels" -}}
app.kubernetes.io/name: lsfs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "lsfs.anyHost" -}}
{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- end }}

{{/* The number of pods before this upgrade, or 0. `kubectl scale` does not change it. */}}
{{- define "lsfs.replicasBefore" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-state" (include "lsfs.name" .)) | dig "data" "replicas" "0" }}
{{- end }}

{{- define "lsfs.pod" -}}
serviceAccountName: {{ include "lsfs.name" . }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "lsfs.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "lsfs.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "lsfs.name" .)) }}
{{- end }}

{{- define "lsfs.tlsVolume" -}}
- name: tls
  secret: {secretName: {{ include "lsfs.tlsSecret" . | quote }}, defaultMode: 288}
{{- end }}

{{/* Commands log in with the nodes' certificate. */}}
{{- define "lsfs.tlsEnv" -}}
- {name: PROGLOG_TLS_CA_FILE, value: /tls/ca.crt}
- {name: PROGLOG_TLS_CERT_FILE, value: /tls/tls.crt}
- {name: PROGLOG_TLS_KEY_FILE, value: /tls/tls.key}
{{- end }}

{{- define "lsfs.check" -}}
{{- $v := .Values -}}
{{- if and $v.tls.enabled (eq (empty $v.tls.existingSecret) (empty $v.tls.issuerRef)) -}}
{{- fail "tls.enabled needs exactly one of tls.existingSecret and tls.issuerRef" -}}
{{- end -}}
{{- if and (not $v.tls.enabled) (or $v.tls.existingSecret $v.tls.issuerRef $v.auth.enabled) -}}
{{- fail "auth.enabled, tls.existingSecret and tls.issuerRef need tls.enabled" -}}
{{- end -}}
{{- if and (not $v.auth.enabled) (or $v.auth.acls $v.auth.superUsers) -}}
{{- fail "auth.acls and auth.superUsers need auth.enabled" -}}
{{- end -}}
{{- if and $v.external.enabled (not $v.external.domain) -}}
{{- fail "external.enabled needs external.domain, since clients are told POD.DOMAIN" -}}
{{- end -}}
{{- if and $v.external.enabled (not (or $v.auth.enabled $v.external.insecure)) -}}
{{- fail "whoever reaches the external listener could do everything: set auth.enabled or external.insecure" -}}
{{- end -}}
{{- if and $v.rackAwareness.enabled (not $v.rackAwareness.podsHaveZoneLabel) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) -}}
{{- fail "rackAwareness needs Kubernetes 1.35, which labels each pod with the zone of its machine; if something else does that, set rackAwareness.podsHaveZoneLabel" -}}
{{- end -}}
{{- if and $v.rackAwareness.fetchFromFollower (not $v.rackAwareness.enabled) -}}
{{- fail "rackAwareness.fetchFromFollower needs rackAwareness.enabled" -}}
{{- end -}}
{{- if lt (int $v.replicas) (min 3 (int (include "lsfs.replicasBefore" .))) -}}
{{- fail "a cluster cannot shrink below three nodes, since partitions would lose replicas" -}}
{{- end -}}
{{- end }}
