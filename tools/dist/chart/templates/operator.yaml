{{- $name := .Release.Name }}
{{- $ops := dict "root" . "client" "ops" "shard" $name }}
# The operator's client. It only waits for `kubectl exec`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-ops
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  selector: {matchLabels: { {{ include "lockstep.labels" (list . "ops") }} }}
  template:
    {{- include "lockstep.client" (merge (dict "component" "ops" "command" (list "sleep" "infinity")) $ops) | nindent 4 }}

{{- /* Members are removed before their pods go. The other Jobs are no hooks, because `helm --wait` would run hooks only when
       all pods are ready. */}}
{{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec | default dict }}
{{- $actions := .Release.IsInstall | ternary (.Values.init | ternary (list "init") list) (list "admit") }}
{{- if gt (int $running.replicas) (int .Values.nodes) }}{{ $actions = append $actions "remove" }}{{ end }}
{{- range $action := or .Values.stopped .Values.restore.enabled | ternary list $actions }}
{{- $words := list "sh" "-c" ($.Files.Get "operate.sh") "operate.sh" $action (toString $.Values.nodes) $.Release.Namespace (unixEpoch now) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $action }}-{{ $.Release.Revision }}
  {{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "hook-succeeded" }}
  {{- include "lockstep.metadata" (dict "root" $ "annotations" (eq $action "remove" | ternary $hook dict)) | indent 2 }}
spec:
  activeDeadlineSeconds: {{ eq $action "remove" | ternary 300 86400 }}
  template:
    {{- $command := concat $words (include "lockstep.shards" $ | splitList " ") }}
    {{- $pod := merge (dict "component" $action "command" $command "restart" "OnFailure") $ops }}
    {{- /* A hook runs before this upgrade creates its service account, so it uses that of the running nodes. */}}
    {{- if and (eq $action "remove") ($.Values.serviceAccount | default dict).create }}
    {{- $_ := set $pod "account" ($running.template.spec.serviceAccountName | default "default") }}
    {{- end }}
    {{- include "lockstep.client" $pod | nindent 4 }}
{{- end }}
