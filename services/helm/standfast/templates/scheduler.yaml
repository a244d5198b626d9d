{{- $env := list }}
{{- with .Values.scheduler.archiveAfter }}
{{- $env = list (dict "name" "STANDFAST_ARCHIVE_AFTER" "value" .) }}
{{- end }}
{{- include "standfast.deployment" (dict "root" . "component" "scheduler" "role" "scheduler" "values" .Values.scheduler "env" $env) }}
