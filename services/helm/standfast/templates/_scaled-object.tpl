{{/*
A KEDA ScaledObject that keeps one slot for each ready or running step of a queue.

RabbitMQ's queue length is the wrong signal: messages are only hints, and include steps that cannot
start. The backlog alone is wrong too, because it is 0 when all workers are busy and keeping up.
*/}}
{{- define "standfast.scaledObject" -}}
{{- $scaling := .values.autoscaling -}}
{{- if gt (int $scaling.minReplicas) (int $scaling.maxReplicas) -}}
{{- fail (printf "%s: autoscaling.minReplicas must not exceed maxReplicas" .component) -}}
{{- end -}}
{{- $labels := printf "{namespace=%q,pod=~%q,queue=%q}" .root.Release.Namespace (printf "%s-(api|scheduler)-.+" (include "standfast.name" .root)) .queue -}}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  {{- include "standfast.metadata" . | nindent 2 }}
spec:
  scaleTargetRef:
    name: {{ include "standfast.name" .root }}-{{ .component }}
  minReplicaCount: {{ $scaling.minReplicas }}
  maxReplicaCount: {{ $scaling.maxReplicas }}
  cooldownPeriod: {{ $scaling.scaleDownSeconds }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: {{ $scaling.scaleDownSeconds }}
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ required "autoscaling needs monitoring.prometheusUrl" .root.Values.monitoring.prometheusUrl | quote }}
        query: {{ $scaling.query | default (printf "max(standfast_queue_ready%s) + (max(standfast_queue_slots_busy%s) or vector(0))" $labels $labels) | quote }}
        threshold: {{ .values.concurrency | quote }}
        # Missing metrics are an error, so that a monitoring outage does not remove workers.
        ignoreNullValues: "false"
{{- end }}
