{{- range $shard := .Values.monitoring.podMonitor | ternary (include "lockstep.shards" . | splitList " ") list }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.monitoring "allowsAnyLabel" true) | indent 2 }}
spec:
  selector: {matchLabels: { {{ include "lockstep.labels" (list $ $shard) }} }}
  podMetricsEndpoints:
  - port: monitor
    relabelings: # the alerts need a job for each cluster, with a name that begins with "lockstep"
    - {targetLabel: job, replacement: lockstep-{{ $.Release.Namespace }}-{{ $shard }}}
    - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if and .Values.monitoring.podMonitor .Values.backup.enabled .Values.backup.offsite.remote }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-backup
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.monitoring "allowsAnyLabel" true) | indent 2 }}
spec:
  selector: {matchLabels: { {{ include "lockstep.labels" (list . (print .Release.Name "-backup")) }} }}
  podMetricsEndpoints:
  - port: offsite
    relabelings: # the alerts would take a job whose name begins with "lockstep" for a cluster
    - {targetLabel: job, replacement: offsite-{{ .Release.Namespace }}-{{ .Release.Name }}}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.monitoring "allowsAnyLabel" true) | indent 2 }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
