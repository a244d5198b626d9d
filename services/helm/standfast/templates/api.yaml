{{- $env := list (dict "name" "STANDFAST_LISTEN" "value" "0.0.0.0:8080") }}
{{- $api := dict "root" . "component" "api" "role" "api" "values" .Values.api "env" $env }}
{{- include "standfast.deployment" $api }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "standfast.metadata" $api | nindent 2 }}
spec:
  type: {{ .Values.api.service.type }}
  selector:
    {{- include "standfast.selector" $api | nindent 4 }}
  ports:
    - { name: http, port: {{ .Values.api.service.port }}, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "standfast.metadata" $api | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "standfast.selector" $api | nindent 6 }}
