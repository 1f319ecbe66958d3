{{/* `--reuse-values` keeps the defaults of the release's old chart, so every value that 0.3.0 lacks can be missing. */}}

{{/* An alias does not count: the names and the selector of a release cannot change, and in 0.3.0 they did not depend on it. */}}
{{- define "norn.appName" -}}
{{ .Values.nameOverride | default "norn" }}
{{- end -}}

{{/* The longest suffix must fit into a DNS label, and a StatefulSet's name into a label value with its revision hash. */}}
{{- define "norn.name" -}}
{{- $appName := include "norn.appName" . -}}
{{- $derived := contains $appName .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $appName) -}}
{{- .Values.fullnameOverride | default $derived | replace "." "-" | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{- define "norn.selector" -}}
app.kubernetes.io/name: {{ include "norn.appName" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "norn.plainMemberSelector" -}}
{{- if .Values.selectorOverride -}}
{{ toYaml .Values.selectorOverride }}
{{- else -}}
{{ include "norn.selector" . }}
app.kubernetes.io/component: member
{{- end -}}
{{- end -}}

{{/*
The label that tells this cluster from another in the same release, or nothing if no other has the same selector. The pods of 0.3.0
lack that label, so a Service that always demanded it would lose them during their upgrade. See first/register.yaml.
*/}}
{{- define "norn.clusterSelector" -}}
{{- $name := include "norn.name" . }}
{{- $own := get .Release.nornClusters $name }}
{{- $_ := set $own "isRendered" true }}
{{- $isShared := false }}
{{- range omit .Release.nornClusters $name }}
{{- $isShared = or $isShared (deepEqual .selector $own.selector) }}
{{- end }}
{{- if $isShared }}
norn/cluster: {{ quote $name }}
{{- end }}
{{- end -}}

{{- define "norn.memberSelector" -}}
{{ include "norn.plainMemberSelector" . }}
{{- include "norn.clusterSelector" . }}
{{- end -}}

{{- define "norn.backupSelector" -}}
{{ include "norn.selector" . }}
app.kubernetes.io/component: backup
{{- include "norn.clusterSelector" . }}
{{- end -}}

{{/* Takes a selector, and the existing StatefulSet or Deployment. Theirs cannot change when an alias is added or removed. */}}
{{- define "norn.workloadSelector" -}}
{{- $selector := first . | fromYaml -}}
{{- with dig "spec" "selector" "matchLabels" dict (last .) -}}
{{- $selector = merge (omit $selector "norn/cluster") (pick . "norn/cluster") -}}
{{- end -}}
{{ toYaml $selector }}
{{- end -}}

{{- define "norn.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9._-]" . "_" | trunc 63 | trimAll "._-" }}
{{- end -}}

{{/* The labels that the user may replace. */}}
{{- define "norn.commonLabels" -}}
{{- $version := include "norn.tag" . | splitList "@" | first | include "norn.labelValue" -}}
{{ merge (dict) (.Values.commonLabels | default dict) (dict "app.kubernetes.io/version" $version) | toYaml }}
{{- end -}}

{{- define "norn.labels" -}}
{{- $chart := printf "norn-%s" .Chart.Version | include "norn.labelValue" -}}
{{- $own := dict "app.kubernetes.io/managed-by" .Release.Service "helm.sh/chart" $chart -}}
{{ merge (include "norn.selector" . | fromYaml) $own (include "norn.commonLabels" . | fromYaml) | toYaml }}
{{- end -}}

{{/* Takes the root context and the pod's selector. The chart's version is left out, so that it alone restarts no pod. */}}
{{- define "norn.podLabels" -}}
{{- $root := first . -}}
{{- $cluster := dict "norn/cluster" (include "norn.name" $root) -}}
{{ merge (last . | fromYaml) $cluster ($root.Values.podLabels | default dict) (include "norn.commonLabels" $root | fromYaml) | toYaml }}
{{- end -}}

{{/* The metadata of an object. Takes the root context and a suffix for the name. */}}
{{- define "norn.metadata" -}}
{{- $root := first . -}}
name: {{ include "norn.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "norn.labels" $root | nindent 2 }}
{{- end -}}

{{/* The annotations with which Helm, Argo CD and Flux leave an object alone when the chart no longer renders it. */}}
{{- define "norn.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}

{{/* Like norn.metadata, for a secret or for what issues one. Pods and clients may use it under another value, or after the release is gone. */}}
{{- define "norn.keptMetadata" -}}
{{ include "norn.metadata" . }}
annotations:
  {{- include "norn.keep" . | nindent 2 }}
{{- end -}}

{{- define "norn.tag" -}}
{{ include "norn.text" (.Values.image.tag | default .Chart.AppVersion) }}
{{- end -}}

{{- define "norn.image" -}}
{{- $repository := required "image.repository is not set: build the image from deploy/Containerfile, push it, and name it here" .Values.image.repository -}}
{{- with (.Values.global).imageRegistry -}}
{{- /* As for a container runtime, the first part of a name is a registry if it has a dot or a port, or is localhost. */ -}}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{- $version := printf ":%s" (include "norn.tag" .) -}}
{{- with .Values.image.digest }}{{ $version = printf "@%s" . }}{{ end -}}
image: {{ print $repository $version | quote }}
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

{{- define "norn.isPersistent" -}}
{{ if ne (toString .Values.persistence.enabled) "false" }}true{{ end }}
{{- end -}}

{{- define "norn.memberAccount" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{ $account.name | default (empty $account.create | ternary "default" (include "norn.name" .)) }}
{{- end -}}

{{- define "norn.backupAccount" -}}
{{- $account := .Values.backup.serviceAccount | default dict -}}
{{ $account.name | default (empty $account.create | ternary (include "norn.memberAccount" .) (printf "%s-backup" (include "norn.name" .))) }}
{{- end -}}

{{- define "norn.clientScheme" -}}{{ .Values.tls.client.enabled | ternary "https" "http" }}{{- end -}}
{{- define "norn.peerScheme" -}}{{ .Values.tls.peer.enabled | ternary "https" "http" }}{{- end -}}

{{- define "norn.initialCluster" -}}
{{- $list := list -}}
{{- range until (int .Values.replicas) -}}
{{- $pod := printf "%s-%d" (include "norn.name" $) . -}}
{{- $list = append $list (printf "%s=%s://%s.%s:2380" $pod (include "norn.peerScheme" $) $pod (include "norn.memberDomain" $)) -}}
{{- end -}}
{{ join "," $list }}
{{- end -}}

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

{{/*
Not empty if the pods get root's password. auth.enabled=false cannot disable authentication in the cluster, so the backup and
`nornctl auth disable` still need it then.
*/}}
{{- define "norn.hasPassword" -}}
{{- if .Values.auth.enabled -}}
true
{{- else if dig "data" .Values.auth.existingSecretKey "" (lookup "v1" "Secret" .Release.Namespace (include "norn.passwordSecret" .)) -}}
true
{{- end -}}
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
{{- if include "norn.hasPassword" . }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "norn.passwordSecret" . | quote }}
      key: {{ .Values.auth.existingSecretKey | quote }}
      {{- if not .Values.auth.enabled }}
      optional: true
      {{- end }}
{{- end }}
{{- end -}}

{{/* What the pods of the members and of the backup have in common. */}}
{{- define "norn.podSettings" -}}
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

{{- define "norn.initSelector" -}}
{{ include "norn.selector" . }}
app.kubernetes.io/component: init
{{- include "norn.clusterSelector" . }}
{{- end -}}

{{/*
The name of the job that creates the cluster, if this rendering has one. A tool that does not read the cluster takes every rendering for an installation,
and so gets none. An upgrade repeats a job that still waits, because it may correct the image.
*/}}
{{- define "norn.initJob" -}}
{{- if and (not .Values.initialClusterState) (include "norn.isPersistent" .) (include "norn.readsCluster" .) }}
{{- $name := include "norn.name" . }}
{{- $last := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-membership" $name) | dig "data" "initJob" "" }}
{{- $job := and $last (lookup "batch/v1" "Job" .Release.Namespace $last) }}
{{- if or .Release.IsInstall (and $job (not (dig "status" "conditions" list $job))) -}}
{{ $name }}-init-{{ .Release.Revision }}
{{- end }}
{{- end }}
{{- end -}}
