{{- $name := print .Release.Name "-backup" }}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}
{{- if $.Values.backup.enabled }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $name }}
{{- if or (not $claim) (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $claim) }}{{/* Helm refuses a claim that was made by hand */}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.backup "annotations" $keep) | indent 2 }}
spec: {{ include "lockstep.claim" $.Values.backup }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  replicas: {{ or $.Values.stopped $.Values.restore.enabled | ternary 0 1 }}
  strategy: {type: Recreate} # a single process may write to the folder
  selector: {matchLabels: { {{ include "lockstep.labels" (list $ $name) }} }}
  template:
    {{- $command := list "lockstep" "backup" "follow" "/backup/follow" }}
    {{- with $.Values.backup.keep }}{{ $command = concat $command (list "--keep" .) }}{{ end }}
    {{- include "lockstep.client" (dict "root" $ "component" $name "client" "backup" "shard" $.Release.Name "command" $command "claim" $name) | nindent 4 }}
{{- end }}

{{- range $at, $shard := .Values.restore.enabled | ternary (include "lockstep.shards" . | splitList " ") list }}
{{- /* The restore refuses a volume that has a node's files, so the chart never destroys data. */}}
{{- if not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $shard "-0")) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $shard }}-0
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.storage "labels" (include "lockstep.labels" (list $ $shard)) "annotations" $keep "immutable" true) | indent 2 }}
spec: {{ include "lockstep.claim" $.Values.storage }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $shard }}-restore-{{ $.Release.Revision }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "lockstep.podMetadata" (dict "root" $ "labels" (include "lockstep.labels" (list $ "restore"))) | indent 6 }}
    spec:
      {{- include "lockstep.pod" (dict "root" $) | nindent 6 }}
      restartPolicy: Never
      {{- $extraInit := include "lockstep.extraInit" (list $ true) }}
      {{- if or $extraInit $.Values.restore.offsite }}
      initContainers: {{- indent 6 $extraInit }}
      {{- end }}
      {{- if $.Values.restore.offsite }}
      - name: download
        {{- include "lockstep.image" $ | nindent 8 }}
        command: [rclone, --config, /etc/rclone/rclone.conf, copy, --transfers, "32", {{ required "restore.offsite needs backup.offsite.remote" $.Values.backup.offsite.remote | quote }}, /backup/follow]
        {{- with $.Values.extraEnv }}
        env: {{ toJson . }}
        {{- end }}
        volumeMounts:
        - {name: backup, mountPath: /backup}
        - {name: rclone, mountPath: /etc/rclone, readOnly: true}
        {{- include "lockstep.mounts" $ | indent 8 }}
      {{- end }}
      containers:
      - args: [backup, restore, /backup/follow, --config, /etc/lockstep/lockstep.toml, --node, {{ $shard }}-0, --shard, "{{ with $.Values.restore.shards }}{{ index . $at }}{{ else }}{{ add1 $at }}{{ end }}"{{ if $.Values.restore.alone }}, --alone{{ end }}
          {{- $until := $.Values.restore.until }}{{ if ne (toString $until) "" }}, --until, {{ kindIs "string" $until | ternary $until (int64 $until) | quote }}{{ end }}]
        {{- include "lockstep.container" $ | nindent 8 }}
        resources: {{ toJson $.Values.resources }}
        {{- with $.Values.extraEnv }}
        env: {{ toJson . }}
        {{- end }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/lockstep}
        - {name: backup, mountPath: /backup, readOnly: true}
        - {name: config, mountPath: /etc/lockstep, readOnly: true}
        {{- include "lockstep.mounts" $ | indent 8 }}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-{{ $shard }}-0}}
      {{- if $.Values.restore.offsite }}
      - name: backup
        ephemeral:
          volumeClaimTemplate:
            {{- with include "lockstep.metadata" (dict "root" $ "values" $.Values.backup) }}
            metadata: {{- indent 14 . }}
            {{- end }}
            spec: {{ include "lockstep.claim" $.Values.backup }}
      - {{ include "lockstep.rclone" $ }}
      {{- else }}
      - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}}}
      {{- end }}
      - {name: config, configMap: {name: {{ $shard }}}}
      {{- include "lockstep.volumes" $ | indent 6 }}
{{- end }}
