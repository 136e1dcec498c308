{{- $name := print .Release.Name "-backup" }}
{{- if $.Values.backup.enabled }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $name }}
{{- if or (not $claim) (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $claim) }}{{/* Helm refuses a claim that was made by hand */}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{ include "lockstep.claim" $.Values.backup }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ or $.Values.stopped $.Values.restore.enabled | ternary 0 1 }}
  strategy: {type: Recreate} # a single process may write to the folder
  selector: {matchLabels: { {{ include "lockstep.labels" (list $ $name) }} }}
  template:
    {{- $command := list "lockstep" "backup" "follow" "/backup/follow" "--keep" $.Values.backup.keep }}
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
  labels: { {{ include "lockstep.labels" (list $ $shard) }} }
  annotations: {helm.sh/resource-policy: keep}
spec: {{ include "lockstep.claim" $.Values.storage }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $shard }}-restore-{{ $.Release.Revision }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: { {{ include "lockstep.labels" (list $ "restore") }} }
    spec:
      {{- include "lockstep.pod" $ | nindent 6 }}
      restartPolicy: Never
      {{- if $.Values.restore.offsite }}
      initContainers:
      - name: download
        {{- include "lockstep.image" $ | nindent 8 }}
        command: [rclone, --config, /etc/rclone/rclone.conf, copy, --transfers, "32", {{ required "restore.offsite needs backup.offsite.remote" $.Values.backup.offsite.remote | quote }}, /backup/follow]
        volumeMounts:
        - {name: backup, mountPath: /backup}
        - {name: rclone, mountPath: /etc/rclone, readOnly: true}
      {{- end }}
      containers:
      - args: [backup, restore, /backup/follow, --config, /etc/lockstep/lockstep.toml, --node, {{ $shard }}-0, --shard, "{{ with $.Values.restore.shards }}{{ index . $at }}{{ else }}{{ add1 $at }}{{ end }}"{{ if $.Values.restore.alone }}, --alone{{ end }}
          {{- $until := $.Values.restore.until }}{{ if ne (toString $until) "" }}, --until, {{ kindIs "string" $until | ternary $until (int64 $until) | quote }}{{ end }}]
        {{- include "lockstep.container" $ | nindent 8 }}
        resources: {{ toJson $.Values.resources }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/lockstep}
        - {name: backup, mountPath: /backup, readOnly: true}
        - {name: config, mountPath: /etc/lockstep, readOnly: true}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-{{ $shard }}-0}}
      {{- if $.Values.restore.offsite }}
      - {name: backup, ephemeral: {volumeClaimTemplate: {spec: {{ include "lockstep.claim" $.Values.backup }}}}}
      - {{ include "lockstep.rclone" $ }}
      {{- else }}
      - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}}}
      {{- end }}
      - {name: config, configMap: {name: {{ $shard }}}}
{{- end }}
