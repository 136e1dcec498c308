{{/* The names of all shards, as words. A shard's name is also that of its StatefulSet and of its headless Service. */}}
{{- define "lockstep.shards" -}}
{{ .Release.Name }}{{ range untilStep 2 (add1 .Values.shards | int) 1 }} {{ $.Release.Name }}-s{{ . }}{{ end }}
{{- end }}

{{/* Arguments: the root, and a shard's name. */}}
{{- define "lockstep.domain" }}{{ index . 1 }}.{{ (first .).Release.Namespace }}.svc{{ end }}
{{- define "lockstep.endpoints" -}}
{{ $domain := include "lockstep.domain" . }}{{ $shard := index . 1 -}}
{{ range until (int (first .).Values.nodes) }}{{ if . }},{{ end }}{{ $shard }}-{{ . }}.{{ $domain }}:7401{{ end }}
{{- end }}

{{/* Arguments: the root, and a component's name. */}}
{{- define "lockstep.labels" -}}
app.kubernetes.io/name: lockstep, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ index . 1 | quote }}
{{- end }}

{{/* The labels and annotations of an object. Keys: root; values, with the user's labels and annotations for this kind of object;
     labels, as text, and annotations, which are the chart's own; immutable, which leaves out the common ones; allowsAnyLabel. */}}
{{- define "lockstep.metadata" -}}
{{ $values := .values | default dict }}{{ $common := .immutable | default false | ternary dict .root.Values -}}
{{ $labels := merge dict ($values.labels | default dict) ($common.commonLabels | default dict) -}}
{{/* The restore in the guide deletes claims by such a label, and must not find the backup's claim. */ -}}
{{ range list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" "lockstep-client" -}}
{{ if and (hasKey $labels .) (not $.allowsAnyLabel) }}{{ fail (print "the chart selects objects by the label " . "; remove it from your values") }}{{ end -}}
{{ end -}}
{{ $labels = merge (printf "{%s}" (.labels | default "") | fromYaml) $labels -}}
{{ $annotations := merge dict (.annotations | default dict) ($values.annotations | default dict) ($common.commonAnnotations | default dict) -}}
{{ range $field, $pairs := dict "labels" $labels "annotations" $annotations }}{{ if $pairs }}
{{ $field }}:
{{- range $key, $value := $pairs }}
  {{ quote $key }}: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}{{ end }}
{{- end }}

{{/* The same for a pod. Keys: root, labels, annotations. */}}
{{- define "lockstep.podMetadata" -}}
{{ include "lockstep.metadata" (set . "values" (dict "labels" .root.Values.podLabels "annotations" .root.Values.podAnnotations)) }}
{{- end }}

{{/* The user's items for one of the chart's lists, if there are any. Argument: a value such as extraEnv. */}}
{{- define "lockstep.extra" }}{{ range . }}
- {{ toJson . }}
{{- end }}{{ end }}

{{/* The user's items for initContainers. A Job would wait forever for an ordinary sidecar. Arguments: the root, and whether the pod is a Job's. */}}
{{- define "lockstep.extraInit" -}}
{{ include "lockstep.extra" (first .).Values.extraInitContainers }}
{{- if index . 1 }}{{ range (first .).Values.extraContainers }}
- {{ merge (dict "restartPolicy" "Always") . | toJson }}
{{- end }}{{ end }}
{{- end }}

{{/* The clients, as YAML. The leader of a shard runs a relay, which is a client of all shards. */}}
{{- define "lockstep.access" -}}
{{ merge dict .Values.access (ternary (dict "relay" (list "monitor" "read" "write" "shard")) dict (gt (int .Values.shards) 1)) | toYaml }}
{{- end }}

{{/* Keys: root; account, which replaces the service account of the values. */}}
{{- define "lockstep.pod" -}}
{{ $account := .root.Values.serviceAccount | default dict -}}
automountServiceAccountToken: {{ $account.automount | default false }}
{{- if or $account.create $account.name }}
serviceAccountName: {{ .account | default $account.name | default .root.Release.Name | quote }}
{{- end }}
{{- with .root.Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
enableServiceLinks: false # their variables would begin with LOCKSTEP_, like lockstep's settings
imagePullSecrets: {{ toJson .root.Values.imagePullSecrets }}
nodeSelector: {{ toJson .root.Values.nodeSelector }}
tolerations: {{ toJson .root.Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "lockstep.container" -}}
name: lockstep
{{ include "lockstep.image" . }}
{{- end }}

{{- define "lockstep.image" -}}
image: {{ .Values.image | quote }}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* The mounts that each of the chart's containers has. The root file system is read-only, so the temporary directories are a
     volume, unless the user mounts another one there. Argument: the root. */}}
{{- define "lockstep.mounts" -}}
{{ $taken := list }}{{ range .Values.extraVolumeMounts }}{{ $taken = append $taken (clean .mountPath) }}{{ end -}}
{{ range list "/tmp" "/var/tmp" }}{{ if not (has . $taken) }}
- {name: lockstep-tmp, mountPath: {{ . }}}
{{- end }}{{ end }}
{{- include "lockstep.extra" .Values.extraVolumeMounts }}
{{- end }}

{{/* The volumes for those mounts. Argument: the root. */}}
{{- define "lockstep.volumes" }}
- {name: lockstep-tmp, emptyDir: {}}
{{- include "lockstep.extra" .Values.extraVolumes }}
{{- end }}

{{/* The volume with rclone.conf. */}}
{{- define "lockstep.rclone" -}}
{name: rclone, secret: {secretName: {{ .Values.backup.offsite.secret | quote }}, defaultMode: 0440}}
{{- end }}

{{/* The container that copies the backup off site, as lockstep-offsite.timer does on a host. */}}
{{- define "lockstep.offsite" -}}
name: offsite
{{ include "lockstep.image" . }}
command:
- sh
- -c
- |
  # The shell runs a trap only between commands, or during `wait`.
  trap exit TERM
  rclone serve http /offsite --include metrics --addr :7601 --dir-cache-time 0 &
  while :; do
    /usr/share/lockstep/offsite.sh /backup/follow /offsite & wait $!
    sleep 60 & wait $!
  done
resources: {requests: {cpu: 10m, memory: 128Mi}}
ports: [{name: offsite, containerPort: 7601}]
env:
- {name: RCLONE_CONFIG, value: /etc/rclone/rclone.conf}
- {name: OFFSITE_REMOTE, value: {{ .Values.backup.offsite.remote | quote }}}
- {name: OFFSITE_KEEP, value: {{ .Values.backup.offsite.keep | quote }}}
{{- include "lockstep.extra" .Values.extraEnv }}
volumeMounts:
- {name: backup, mountPath: /backup, readOnly: true}
- {name: rclone, mountPath: /etc/rclone, readOnly: true}
- {name: offsite, mountPath: /offsite}
{{- include "lockstep.mounts" . }}
{{- end }}

{{/* The template of a client's pod. Keys: root, component, client, shard, command; claim, which is mounted at /backup; restart, only in a Job. */}}
{{- define "lockstep.client" -}}
{{ $hasTls := ne .root.Values.certificates.mode "none" -}}
{{ $isJob := hasKey . "restart" -}}
{{ $hasOffsite := and .claim .root.Values.backup.offsite.remote -}}
metadata:
  {{- $labels := print (include "lockstep.labels" (list .root .component)) `, lockstep-client: "true"` }}
  {{- include "lockstep.podMetadata" (dict "root" .root "labels" $labels) | indent 2 }}
spec:
  {{- include "lockstep.pod" . | nindent 2 }}
  restartPolicy: {{ .restart | default "Always" }}
  terminationGracePeriodSeconds: {{ .claim | empty | ternary 1 30 }}
  {{- with include "lockstep.extraInit" (list .root $isJob) }}
  initContainers: {{- indent 2 . }}
  {{- end }}
  containers:
  - command: {{ toJson .command }}
    {{- include "lockstep.container" .root | nindent 4 }}
    resources: {requests: {cpu: 10m, memory: 64Mi}}
    env:
    {{- /* A node that is ready knows more than a node that waits. */}}
    - {name: LOCKSTEP_ENDPOINTS, value: "{{ if eq .component "ops" }}{{ .shard }}-client:7401,{{ end }}{{ include "lockstep.endpoints" (list .root .shard) }}"}
    {{- if $hasTls }}
    - {name: LOCKSTEP_CA, value: /etc/lockstep-tls/ca.crt}
    - {name: LOCKSTEP_CERTIFICATE, value: /etc/lockstep-tls/tls.crt}
    - {name: LOCKSTEP_KEY, value: /etc/lockstep-tls/tls.key}
    {{- end }}
    {{- include "lockstep.extra" .root.Values.extraEnv | indent 4 }}
    volumeMounts:
    {{- if $hasTls }}
    - {name: tls, mountPath: /etc/lockstep-tls, readOnly: true}
    {{- end }}
    {{- if .claim }}
    - {name: backup, mountPath: /backup}
    {{- end }}
    {{- include "lockstep.mounts" .root | indent 4 }}
  {{- if $hasOffsite }}
  - {{ include "lockstep.offsite" .root | indent 4 | trim }}
  {{- end }}
  {{- if not $isJob }}
  {{- include "lockstep.extra" .root.Values.extraContainers | indent 2 }}
  {{- end }}
  volumes:
  {{- if $hasTls }}
  - {name: tls, secret: {secretName: {{ .root.Release.Name }}-client-{{ .client }}, defaultMode: 0440}}
  {{- end }}
  {{- if .claim }}
  - {name: backup, persistentVolumeClaim: {claimName: {{ .claim }}}}
  {{- end }}
  {{- if $hasOffsite }}
  - {{ include "lockstep.rclone" .root }}
  - {name: offsite, emptyDir: {}}
  {{- end }}
  {{- include "lockstep.volumes" .root | indent 2 }}
{{- end }}

{{/* The spec of a claim. Argument: the values `storage` or `backup`. */}}
{{- define "lockstep.claim" -}}
{accessModes: [ReadWriteOnce], resources: {requests: {storage: {{ .size }}}}{{ with .className }}, storageClassName: {{ . }}{{ end }}}
{{- end }}

{{/* The part of lockstep.toml whose change needs a restart. Arguments: the root, and a shard's name. */}}
{{- define "lockstep.settings" -}}
{{ $root := first . }}{{ $shard := index . 1 }}{{ $domain := include "lockstep.domain" . }}{{ $mode := $root.Values.certificates.mode -}}
cluster = {{ quote $shard }}
machine = {{ quote $root.Values.machine }}
allow_shards = {{ gt (int $root.Values.shards) 1 }}
read_only = {{ $root.Values.restore.readOnly }}
insecure = {{ eq $mode "none" }}
{{- range until (int $root.Values.nodes) }}
[node.{{ $shard }}-{{ . }}]
client = "{{ $shard }}-{{ . }}.{{ $domain }}:7401"
peer = "{{ $shard }}-{{ . }}.{{ $domain }}:7501"
{{- if ne $mode "none" }}
certificate_name = "DNS:{{ $shard }}-{{ . }}.{{ $domain }}"
{{- end }}
{{- end }}
{{- if ne $mode "none" }}
[tls]
ca = "/etc/lockstep-tls/ca.crt"
certificate = "/etc/lockstep-tls/{{ eq $mode "own" | ternary "{node}" "tls" }}.crt"
key = "/etc/lockstep-tls/{{ eq $mode "own" | ternary "{node}" "tls" }}.key"
relay_certificate = "/etc/lockstep-relay/tls.crt"
relay_key = "/etc/lockstep-relay/tls.key"
{{- end }}
{{ $root.Values.settings }}
{{- end }}

{{/* The names by which plaintext HTTP may address a node: those of the namespace's services and pods, and the user's. */}}
{{- define "lockstep.allowHosts" -}}
{{ $namespace := .Release.Namespace -}}
{{ .Release.Name }}-client.{{ $namespace }},*.{{ $namespace }}.svc,*.{{ $namespace }}.svc.cluster.local{{ range .Values.allowHosts }},{{ . }}{{ end }}
{{- end }}

{{/* The hosts that a node's certificate names. Arguments: the root, a shard's name, and a pod's name. */}}
{{- define "lockstep.hosts" -}}
{{ $service := printf "%s-client" (first .).Release.Name -}}
{{ index . 2 }}.{{ include "lockstep.domain" . }},{{ $service }},{{ $service }}.{{ (first .).Release.Namespace }}.svc,localhost
{{- end }}
