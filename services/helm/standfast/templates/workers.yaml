{{- range $name, $overrides := .Values.workers }}
{{- $own := include "standfast.override" (dict "defaults" $.Values.workerDefaults "overrides" $overrides) | fromYaml }}
{{- $queue := $own.queue | default $name }}
{{- $env := list (dict "name" "STANDFAST_QUEUE" "value" $queue) (dict "name" "STANDFAST_CONCURRENCY" "value" (toString $own.concurrency)) }}
{{- if $own.builtin }}
{{- $env = append $env (dict "name" "STANDFAST_ATTEMPTS" "value" "/tmp/attempts") }}
{{- else }}
{{- $_ := required (printf "set workers.%s.image to your worker's image, or set builtin: true" $name) $own.image }}
{{- $token := required (printf "set workers.%s.tokenSecret to the Secret with a worker token" $name) $own.tokenSecret }}
{{- $url := printf "http://%s-api:%d" (include "standfast.name" $) (int $.Values.api.service.port) }}
{{- $env = concat $env (list (dict "name" "STANDFAST_URL" "value" $url) (dict "name" "STANDFAST_TOKEN" "valueFrom" (dict "secretKeyRef" $token))) }}
{{- end }}
{{- $worker := dict "root" $ "component" (printf "worker-%s" $name) "role" (ternary "worker" "" (eq $own.builtin true)) "values" $own "env" $env "queue" $queue }}
---
{{ include "standfast.deployment" $worker }}
{{- if $own.autoscaling.enabled }}
---
{{ include "standfast.scaledObject" $worker }}
{{- end }}
{{- end }}
