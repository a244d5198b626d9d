{{- if .Values.monitoring.podMonitor.enabled }}
{{- $metadata := include "standfast.metadata" (dict "root" . "component" "metrics") | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- mergeOverwrite $metadata (dict "labels" .Values.monitoring.podMonitor.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: standfast
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - { port: admin, interval: 15s }
{{- end }}
