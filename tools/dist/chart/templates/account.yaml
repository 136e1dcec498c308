{{- $account := .Values.serviceAccount | default dict }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | default .Release.Name | quote }}
  {{- include "lockstep.metadata" (dict "root" $ "values" $account) | indent 2 }}
{{- end }}
