{{- $name := .Release.Name }}
{{- $clients := include "lockstep.access" . | fromYaml }}
{{- if eq .Values.certificates.mode "own" }}
{{- /* The CA stays over all upgrades. The other certificates are made anew, and nodes and clients read them without a restart. */}}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $ca := "" }}
{{- if $kept }}{{ $ca = buildCustomCert (get $kept "tls.crt") (get $kept "tls.key") }}{{ else }}{{ $ca = genCA (print $name "-ca") 7300 }}{{ end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
data: {tls.crt: {{ b64enc $ca.Cert }}, tls.key: {{ b64enc $ca.Key }}}
{{- range $shard := include "lockstep.shards" . | splitList " " }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $shard }}-nodes
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  {{- range until (int $.Values.nodes) }}
  {{- $pod := print $shard "-" . }}
  {{- $made := genSignedCert $pod nil (without (include "lockstep.hosts" (list $ $shard $pod) | splitList ",") "") (int $.Values.certificates.days) $ca }}
  {{ $pod }}.crt: {{ b64enc $made.Cert }}
  {{ $pod }}.key: {{ b64enc $made.Key }}
  {{- end }}
{{- end }}
{{- range $client, $_ := $clients }}
{{- $made := genSignedCert (print $name "-client-" $client) nil nil (int $.Values.certificates.days) $ca }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-client-{{ $client }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
data: {ca.crt: {{ b64enc $ca.Cert }}, tls.crt: {{ b64enc $made.Cert }}, tls.key: {{ b64enc $made.Key }}}
{{- end }}

{{- else if eq .Values.certificates.mode "cert-manager" }}
{{- range $client, $_ := $clients }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client-{{ $client }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  commonName: {{ $name }}-client-{{ $client }}
  secretName: {{ $name }}-client-{{ $client }}
  usages: [digital signature, client auth]
  issuerRef: {{ $.Values.certificates.issuer | default (dict "name" $name) | toJson }}
{{- end }}
{{- if not .Values.certificates.issuer }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never} # a new key would part renewed pods from the others
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  {{- include "lockstep.metadata" (dict "root" $) | indent 2 }}
spec: {ca: {secretName: {{ $name }}-ca}}
{{- end }}
{{- end }}
