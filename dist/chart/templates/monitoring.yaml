{{- range $shard := .Values.monitoring.podMonitor | ternary (include "lockstep.shards" . | splitList " ") list }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $shard }}
  labels: {{ toJson $.Values.monitoring.labels }}
spec:
  selector: {matchLabels: { {{ include "lockstep.labels" (list $ $shard) }} }}
  podMetricsEndpoints:
  - port: monitor
    relabelings: # the alerts need a job for each cluster, with a name that begins with "lockstep"
    - {targetLabel: job, replacement: lockstep-{{ $.Release.Namespace }}-{{ $shard }}}
    - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
