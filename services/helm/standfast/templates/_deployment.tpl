{{/*
A Deployment. Takes `root`, `component`, `values` (the component's own), `env` (a list), and `role`:
the server's subcommand, or "" for an SDK worker.
*/}}
{{- define "standfast.deployment" -}}
{{- $all := .root.Values -}}
{{- $own := .values -}}
{{- $server := ternary dict $all.server (empty .role) -}}
{{- $claim := and .role $all.blobs.existingClaim -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "standfast.metadata" . | nindent 2 }}
spec:
  {{- if not ($own.autoscaling).enabled }}
  replicas: {{ $own.replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "standfast.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "standfast.selector" . | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with $own.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- with $own.serviceAccountName | default $server.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      # A Service named standfast-redis would inject STANDFAST_REDIS_* variables.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ $own.terminationGracePeriodSeconds | default 30 | int }}
      {{- with $all.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $field, $value := pick $own "nodeSelector" "tolerations" "affinity" }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "standfast.selector" . | nindent 14 }}
      securityContext:
        {{- $pod := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
        {{- include "standfast.override" (dict "defaults" $pod "overrides" $own.podSecurityContext) | nindent 8 }}
      containers:
        - name: {{ .role | default "worker" }}
          {{- if .role }}
          image: {{ $own.image | default (printf "%s:%s" (required "set image.repository to the server image that you pushed" $all.image.repository) ($all.image.tag | default .root.Chart.AppVersion)) | quote }}
          args: {{ toJson (prepend ($own.args | default list) .role) }}
          {{- include "standfast.portsAndProbes" . | nindent 10 }}
          {{- else }}
          {{- pick $own "image" "command" "args" "startupProbe" "livenessProbe" "readinessProbe" | toYaml | nindent 10 }}
          {{- end }}
          env:
            {{- include "standfast.env" (dict "root" .root "role" .role "extra" (concat .env ($server.env | default list) ($own.env | default list))) | nindent 12 }}
          {{- with concat ($server.envFrom | default list) ($own.envFrom | default list) }}
          envFrom: {{ toJson . }}
          {{- end }}
          resources: {{ toJson ($own.resources | default dict) }}
          securityContext:
            {{- $container := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
            {{- include "standfast.override" (dict "defaults" $container "overrides" $own.securityContext) | nindent 12 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            {{- if $claim }}
            - { name: blobs, mountPath: /var/lib/standfast/blobs }
            {{- end }}
            {{- range $own.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with $claim }}
        - { name: blobs, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- range $own.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}

{{/* Keeps the last variable of each name, because server-side apply rejects duplicates. */}}
{{- define "standfast.env" -}}
{{- $variables := .extra -}}
{{- if .role -}}
{{- $variables = concat (include "standfast.serverEnv" .root | fromYamlArray) .extra -}}
{{- end -}}
{{- $seen := dict -}}
{{- $unique := list -}}
{{- range reverse $variables -}}
{{- if not (hasKey $seen .name) -}}
{{- $_ := set $seen .name true -}}
{{- $unique = prepend $unique . -}}
{{- end -}}
{{- end -}}
{{- toYaml $unique -}}
{{- end }}

{{- define "standfast.portsAndProbes" -}}
ports:
  - { name: admin, containerPort: 9090 }
  {{- if eq .role "api" }}
  - { name: http, containerPort: 8080 }
  {{- end }}
# A process waits up to 30 s for Redis and RabbitMQ before it listens.
startupProbe:
  httpGet: { path: /healthz, port: admin }
  periodSeconds: 2
  failureThreshold: 45
livenessProbe:
  httpGet: { path: /healthz, port: admin }
  timeoutSeconds: 5
readinessProbe:
  {{- if eq .role "api" }}
  # /readyz would remove every API pod when RabbitMQ is down or Redis is full, just when
  # operators need to inspect and cancel tasks.
  httpGet: { path: /healthz, port: http }
  {{- else }}
  httpGet: { path: /readyz, port: admin }
  {{- end }}
  timeoutSeconds: 5
{{- if eq .role "api" }}
# Keeps serving until the Service has stopped routing to this pod.
lifecycle:
  preStop:
    exec: { command: [sleep, "5"] }
{{- end }}
{{- end }}
