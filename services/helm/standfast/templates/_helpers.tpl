{{/* Leaves room for a worker's name and KEDA's prefix within 63 characters. */}}
{{- define "standfast.name" -}}
{{- $name := ternary .Release.Name (printf "%s-standfast" .Release.Name) (contains "standfast" .Release.Name) -}}
{{- if gt (len $name) 30 -}}
{{- printf "%s-%s" (trunc 23 $name | trimSuffix "-") (sha256sum $name | trunc 6) -}}
{{- else -}}
{{- $name -}}
{{- end -}}
{{- end }}

{{/* The next templates take `root` and `component`. */}}
{{- define "standfast.selector" -}}
app.kubernetes.io/name: standfast
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "standfast.metadata" -}}
name: {{ include "standfast.name" .root }}-{{ .component }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "standfast.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* Returns `defaults` with `overrides` merged in, as YAML. */}}
{{- define "standfast.override" -}}
{{- toYaml (mergeOverwrite (deepCopy .defaults) (deepCopy (.overrides | default dict))) -}}
{{- end }}

{{/* The settings of every process that runs the server image. */}}
{{- define "standfast.serverEnv" -}}
{{- $blobs := .Values.blobs -}}
{{- if eq (empty $blobs.url) (empty $blobs.existingClaim) -}}
{{- fail "set either blobs.url (s3://bucket/prefix) or blobs.existingClaim" -}}
{{- end -}}
- name: STANDFAST_REDIS
  valueFrom:
    secretKeyRef: {{ toJson .Values.redis.urlSecret }}
- name: STANDFAST_REDIS_REPLICAS
  value: {{ quote .Values.redis.replicas }}
- name: STANDFAST_REDIS_CONFIRM
  value: {{ .Values.redis.confirm }}
{{- if .Values.redis.managed }}
- name: STANDFAST_REDIS_MANAGED
  value: "true"
{{- end }}
- name: STANDFAST_AMQP
  valueFrom:
    secretKeyRef: {{ toJson .Values.amqp.urlSecret }}
- name: STANDFAST_BLOBS
  value: {{ $blobs.url | default "file:///var/lib/standfast/blobs" | quote }}
- name: STANDFAST_ADMIN_ADDR
  value: 0.0.0.0:9090
- name: STANDFAST_LOG_FORMAT
  value: json
{{- end }}
