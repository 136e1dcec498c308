{{- if not (has .Values.certificates.mode (list "own" "cert-manager" "none")) }}{{ fail "certificates.mode must be own, cert-manager or none" }}{{ end }}
{{- if or (lt (int .Values.nodes) 1) (gt (int .Values.nodes) 15) }}{{ fail "nodes must be 1 to 15; to stop all pods, set stopped=true" }}{{ end }}
{{- $zoneSpread := .Values.zoneSpread | default "preferred" }}
{{- if not (has $zoneSpread (list "preferred" "required" "none")) }}{{ fail "zoneSpread must be preferred, required or none" }}{{ end }}
{{- $logFormat := .Values.logFormat | default "text" }}
{{- if not (has $logFormat (list "text" "json")) }}{{ fail "logFormat must be text or json" }}{{ end }}
{{- $listenHost := .Values.listenHost | default "[::]" }}
{{- $hasTls := ne .Values.certificates.mode "none" }}
{{- $hasRelay := and $hasTls (gt (int .Values.shards) 1) }}
# For clients: leads to a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-client
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.service) | indent 2 }}
spec:
  selector: { {{ include "lockstep.labels" (list . .Release.Name) }} }
  ports: [{name: client, port: 7401}]
{{- range $shard := include "lockstep.shards" . | splitList " " }}
{{- $labels := include "lockstep.labels" (list $ $shard) }}
{{- $settings := include "lockstep.settings" (list $ $shard) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
data:
  lockstep.toml: |
    {{- $settings | nindent 4 }}
    {{- range $client, $permissions := $hasTls | ternary (include "lockstep.access" $ | fromYaml) dict }}
    [access.{{ $client }}]
    certificate_name = "CN:{{ $.Release.Name }}-client-{{ $client }}"
    permissions = {{ toJson $permissions }}
    {{- end }}
---
# Gives each pod its name. The nodes must find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.service) | indent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { {{ $labels }} }
  ports: [{name: client, port: 7401}, {name: peer, port: 7501}]
---
# Pods with the label lockstep-client: "true" may be clients. Any pod may see the page and the metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  podSelector: {matchLabels: { {{ $labels }} }}
  ingress:
  - from: [{podSelector: {matchLabels: { {{ $labels }} }}}]
  - from: [{podSelector: {matchLabels: {lockstep-client: "true"}}{{ if $hasTls }}, namespaceSelector: {}{{ end }}}]
    ports: [{port: 7401}]
  - ports: [{port: 7601}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: { {{ $labels }} }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $shard }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  serviceName: {{ $shard }}
  replicas: {{ or $.Values.stopped $.Values.restore.enabled | ternary 0 $.Values.nodes }}
  minReadySeconds: {{ $.Values.minReadySeconds }}
  podManagementPolicy: Parallel # no pod is ready before all have met
  selector: {matchLabels: { {{ $labels }} }}
  template:
    metadata:
      {{- $podLabels := print $labels `, lockstep-client: "true"` }}{{/* a shard's relay is a client of the other shards */}}
      {{- include "lockstep.podMetadata" (dict "root" $ "labels" $podLabels "annotations" (dict "checksum/settings" (sha256sum $settings))) | indent 6 }}
    spec:
      {{- include "lockstep.pod" (dict "root" $) | nindent 6 }}
      terminationGracePeriodSeconds: {{ $.Values.gracePeriodSeconds }}
      {{- if $.Values.onePodPerHost }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: { {{ $labels }} }}}
      {{- end }}
      {{- if ne $zoneSpread "none" }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: {{ eq $zoneSpread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
        labelSelector: {matchLabels: { {{ $labels }} }}
      {{- end }}
      {{- with include "lockstep.extraInit" (list $ false) }}
      initContainers: {{- indent 6 . }}
      {{- end }}
      containers:
      - args: [serve, --config, /etc/lockstep/lockstep.toml, --keep-quorum{{ if eq $logFormat "json" }}, --output, json{{ end }}]
        {{- include "lockstep.container" $ | nindent 8 }}
        resources: {{ toJson $.Values.resources }}
        env:
        - {name: LOCKSTEP_NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: LOCKSTEP_LISTEN_CLIENT, value: "{{ $listenHost }}:7401"}
        - {name: LOCKSTEP_LISTEN_PEER, value: "{{ $listenHost }}:7501"}
        - {name: LOCKSTEP_LISTEN_MONITOR, value: "{{ $listenHost }}:7601"}
        - {name: LOCKSTEP_ALLOW_HOSTS, value: {{ include "lockstep.allowHosts" $ | quote }}}
        {{- include "lockstep.extra" $.Values.extraEnv | indent 8 }}
        ports: [{name: client, containerPort: 7401}, {name: peer, containerPort: 7501}, {name: monitor, containerPort: 7601}]
        lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # until the Service has forgotten the pod
        startupProbe: {httpGet: {path: /livez, port: monitor}, periodSeconds: 2, failureThreshold: 300} # a long log takes time
        livenessProbe: {httpGet: {path: /livez, port: monitor}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
        readinessProbe: {httpGet: {path: /readyz, port: monitor}, periodSeconds: 2, timeoutSeconds: 2}
        volumeMounts:
        - {name: data, mountPath: /var/lib/lockstep}
        - {name: config, mountPath: /etc/lockstep, readOnly: true}
        {{- if $hasTls }}
        - {name: tls, mountPath: /etc/lockstep-tls, readOnly: true}
        {{- end }}
        {{- if $hasRelay }}
        - {name: relay, mountPath: /etc/lockstep-relay, readOnly: true}
        {{- end }}
        {{- include "lockstep.mounts" $ | indent 8 }}
      {{- include "lockstep.extra" $.Values.extraContainers | indent 6 }}
      volumes:
      - {name: config, configMap: {name: {{ $shard }}}}
      {{- if $hasRelay }}
      - {name: relay, secret: {secretName: {{ $.Release.Name }}-client-relay, defaultMode: 0440}}
      {{- end }}
      {{- if eq $.Values.certificates.mode "own" }}
      - {name: tls, secret: {secretName: {{ $shard }}-nodes, defaultMode: 0440}}
      {{- else if $hasTls }}
      - name: tls # the driver makes each pod's key on the pod's host, so no other pod can read that key
        csi:
          driver: csi.cert-manager.io
          readOnly: true
          volumeAttributes:
            csi.cert-manager.io/issuer-name: {{ $.Values.certificates.issuer.name | default $.Release.Name }}
            csi.cert-manager.io/issuer-kind: {{ $.Values.certificates.issuer.kind | default "Issuer" }}
            csi.cert-manager.io/common-name: ${POD_NAME}
            csi.cert-manager.io/dns-names: {{ include "lockstep.hosts" (list $ $shard "${POD_NAME}") }}
            csi.cert-manager.io/key-usages: digital signature,server auth,client auth
            csi.cert-manager.io/duration: 168h
            csi.cert-manager.io/fs-group: "10001"
      {{- end }}
      {{- include "lockstep.volumes" $ | indent 6 }}
  volumeClaimTemplates:
  - metadata:
      name: data
      {{- include "lockstep.metadata" (dict "root" $ "values" $.Values.storage "immutable" true) | indent 6 }}
    spec: {{ include "lockstep.claim" $.Values.storage }}
{{- end }}
