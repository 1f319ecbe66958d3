{{- $name := include "norn.name" . }}
{{- $members := printf "*.%s" (include "norn.memberDomain" .) }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $forClients := list $members $name $service (printf "%s.svc" $service) (include "norn.serviceHost" .) "localhost" }}
{{- $dnsNames := dict "client" (concat $forClients (.Values.tls.client.extraDnsNames | default list)) "peer" (list $members) }}
{{- $ipAddresses := dict "client" (concat (list "127.0.0.1" "::1") (.Values.tls.client.extraIpAddresses | default list)) "peer" list }}
{{- /* Peers accept every certificate of their CA, so they never share an issuer with others. */}}
{{- $issuers := dict "client" .Values.tls.certManager.issuerRef }}
{{- if and $issuers.client (not .Values.tls.certManager.enabled) }}
{{- fail "tls.certManager.issuerRef has no effect without cert-manager: set tls.certManager.enabled=true" }}
{{- end }}
{{- /* Ten years: nothing renews a generated certificate but `helm upgrade`. */}}
{{- $days := 3650 }}
{{- range $kind, $names := $dnsNames }}
{{- $settings := get $.Values.tls $kind }}
{{- if and $settings.enabled (not $settings.existingSecret) }}
{{- $ca := printf "%s-%s-ca" $name $kind }}
{{- $commonName := printf "%s-%s" $name $kind }}
{{- if $.Values.tls.certManager.enabled }}
{{- if (lookup "v1" "Secret" $.Release.Namespace $ca).immutable }}
{{- fail (printf "the members and their clients trust the generated CA in the secret %s: use cert-manager only for a new release" $ca) }}
{{- end }}
{{- if not (get $issuers $kind) }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-self-signed" $kind)) | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-ca" $kind)) | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $ca }}
  secretName: {{ $ca }}
  duration: {{ mul $days 24 }}h
  # With the same key, certificates from before and after a renewal verify each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-{{ $kind }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-ca" $kind)) | nindent 2 }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s" $kind)) | nindent 2 }}
spec:
  commonName: {{ $commonName }}
  dnsNames: {{ toJson $names }}
  {{- with get $ipAddresses $kind }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  secretName: {{ include "norn.tlsSecret" (list $ $kind) }}
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {{ get $issuers $kind | default (dict "name" $ca) | toJson }}
{{- else }}
{{- $authority := dict }}
{{- with (lookup "v1" "Secret" $.Release.Namespace $ca).data }}
{{- $authority = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- $authority = genCA $ca $days }}
{{- end }}
{{- $certificate := genSignedCert $commonName (get $ipAddresses $kind) $names $days $authority }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-ca" $kind)) | nindent 2 }}
    {{- if include "norn.hasStrictCas" $ }}
    norn/strict-cert-verification: "true"
    {{- end }}
type: kubernetes.io/tls
# As for the password: a render without `lookup` must fail.
immutable: true
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
---
# Every upgrade issues a new certificate, which the members load without a restart.
apiVersion: v1
kind: Secret
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-tls" $kind)) | nindent 2 }}
type: kubernetes.io/tls
{{- if not (include "norn.readsCluster" $) }}
# The next render has another CA, which must not replace the one in use.
immutable: true
{{- end }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
{{- end }}
{{- /* 0.3.0 did not mark its certificates as kept, so Helm would delete one that the values have just stopped generating. */}}
{{- range $kind := list "client" "peer" }}
{{- $settings := get $.Values.tls $kind }}
{{- if or (not $settings.enabled) $settings.existingSecret }}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-tls" $name $kind) }}
{{- $annotations := dig "metadata" "annotations" dict $secret }}
{{- $isOfRelease := eq (get $annotations "meta.helm.sh/release-name") $.Release.Name }}
{{- $isOfChart := eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $secret) "norn" }}
{{- if and $isOfRelease $isOfChart (not (hasKey $annotations "helm.sh/resource-policy")) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "norn.keptMetadata" (list $ (printf "-%s-tls" $kind)) | nindent 2 }}
type: {{ $secret.type }}
{{- if $secret.immutable }}
immutable: true
{{- end }}
data: {{ toJson $secret.data }}
{{- end }}
{{- end }}
{{- end }}
