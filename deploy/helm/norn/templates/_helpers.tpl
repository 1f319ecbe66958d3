{{/* The longest suffix must fit into a DNS label, and a StatefulSet's name into a label value with its revision hash. */}}
{{- define "norn.name" -}}
{{- $derived := contains "norn" .Release.Name | ternary .Release.Name (printf "%s-norn" .Release.Name) -}}
{{- .Values.fullnameOverride | default $derived | replace "." "-" | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{- define "norn.selector" -}}
app.kubernetes.io/name: norn
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "norn.memberSelector" -}}
{{- if .Values.selectorOverride -}}
{{ toYaml .Values.selectorOverride }}
{{- else -}}
{{ include "norn.selector" . }}
app.kubernetes.io/component: member
{{- end -}}
{{- end -}}

{{- define "norn.backupSelector" -}}
{{ include "norn.selector" . }}
app.kubernetes.io/component: backup
{{- end -}}

{{- define "norn.labels" -}}
{{ include "norn.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* The metadata of an object. Takes the root context and a suffix for the name. */}}
{{- define "norn.metadata" -}}
{{- $root := first . -}}
name: {{ include "norn.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "norn.labels" $root | nindent 2 }}
{{- end -}}

{{- define "norn.image" -}}
{{- $repository := required "image.repository is not set: build the image from deploy/Containerfile, push it, and name it here" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (include "norn.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}

{{/* Helm reads a number in a file as a float, and would print a large one with an exponent. */}}
{{- define "norn.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . }}
{{- end -}}

{{/* An empty value omits the flag. `--reuse-values` ignores a null. */}}
{{- define "norn.flags" -}}
{{- range $name, $value := . }}
{{- if not (or (kindIs "invalid" $value) (eq (toString $value) "")) }}
- {{ printf "--%s=%s" $name (include "norn.text" $value) | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Empty under `helm template`, where no lookup finds anything. Helm itself needs the permission to list secrets. */}}
{{- define "norn.readsCluster" -}}
{{ if lookup "v1" "Secret" .Release.Namespace "" }}true{{ end }}
{{- end -}}

{{- define "norn.serviceHost" -}}
{{ include "norn.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* A member's host name is its pod's name in this domain. */}}
{{- define "norn.memberDomain" -}}
{{ include "norn.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "norn.clientScheme" -}}{{ .Values.tls.client.enabled | ternary "https" "http" }}{{- end -}}
{{- define "norn.peerScheme" -}}{{ .Values.tls.peer.enabled | ternary "https" "http" }}{{- end -}}

{{- define "norn.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-root" (include "norn.name" .)) }}
{{- end -}}

{{/* Takes the root context, and `client` or `peer`. */}}
{{- define "norn.tlsSecret" -}}
{{- $root := first . -}}
{{ (get $root.Values.tls (last .)).existingSecret | default (printf "%s-%s-tls" (include "norn.name" $root) (last .)) }}
{{- end -}}

{{/*
Not empty if the generated CAs were created for strict verification, which rejects some certificates that work without it. An
annotation records that, and the CAs outlive the release. So neither an upgrade nor a reinstallation changes the answer.
*/}}
{{- define "norn.hasStrictCas" -}}
{{- $isNew := .Release.IsInstall }}
{{- $isMarked := false }}
{{- range $kind := list "client" "peer" }}
{{- with lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-ca" (include "norn.name" $) $kind) }}
{{- $isNew = false }}
{{- $isMarked = or $isMarked (dig "metadata" "annotations" "norn/strict-cert-verification" "" .) }}
{{- end }}
{{- end }}
{{- if or $isNew $isMarked }}true{{ end }}
{{- end -}}

{{/* Not empty if the chart sets --strict-cert-verification: it has generated all certificates, and `flags` does not decide. */}}
{{- define "norn.verifiesStrictly" -}}
{{- $tls := .Values.tls }}
{{- $hasTls := or $tls.client.enabled $tls.peer.enabled }}
{{- $hasOtherCertificates := or $tls.client.existingSecret $tls.peer.existingSecret $tls.certManager.enabled }}
{{- $isChosen := hasKey (.Values.flags | default dict) "strict-cert-verification" }}
{{- if and $hasTls (not $hasOtherCertificates) (not $isChosen) }}{{ include "norn.hasStrictCas" . }}{{ end }}
{{- end -}}

{{/* The variables with which nornctl and nornbackup log in as root. */}}
{{- define "norn.clientEnvironment" -}}
{{- if .Values.tls.client.enabled }}
- {name: ETCDCTL_CACERT, value: /etc/norn/client/ca.crt}
{{- if .Values.tls.client.requireCertificate }}
- {name: ETCDCTL_CERT, value: /etc/norn/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/norn/client/tls.key}
{{- end }}
{{- end }}
{{- if .Values.auth.enabled }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "norn.passwordSecret" . | quote }}, key: {{ .Values.auth.existingSecretKey | quote }}}
{{- end }}
{{- end -}}

{{/* What the pods of the members and of the backup have in common. */}}
{{- define "norn.podSettings" -}}
# Kubernetes keeps the account of a StatefulSet that is taken over unless another is named, and Helm deletes that account.
serviceAccountName: default
automountServiceAccountToken: false
# A Service named `etcd` would set ETCD_* variables.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $name := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $name }}
{{ $name }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}
