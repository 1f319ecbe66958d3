{{/* What an upgrade does to the running pods. All of it needs `lookup`. */}}

{{/* It ignores comments and the formatting. */}}
{{- define "norn.podChecksum" -}}
{{ include "norn.memberPod" . | fromYaml | toJson | sha256sum }}
{{- end -}}

{{/* A size in bytes. Kubernetes changes the unit: it turns 1024Mi into 1Gi, and 0.1Gi into 107374182400m. */}}
{{- define "norn.bytes" -}}
{{- $decimal := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- mulf (trimSuffix $unit .) (get (merge $decimal $binary) $unit) | printf "%.0f" }}
{{- end -}}

{{/*
The state of the release, as a JSON object:

  members        the names of the pods that exist before and after the upgrade, lowest first
  ready          those that are ready
  changesPods    the upgrade changes the pod template, so the members restart
  changesClaims  the upgrade changes the claim template
  restartsAll    restart.yaml replaces the StatefulSet, so the members restart together
*/}}
{{- define "norn.rollout" -}}
{{- $name := include "norn.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $replicas := dig "spec" "replicas" .Values.replicas $existing | int }}
{{- $isPersistent := include "norn.isPersistent" . | empty | not }}

{{- $members := list }}
{{- $ready := list }}
{{- $isRunning := false }}
{{- $isOutdated := false }}
{{- range $ordinal := until $replicas }}
{{- $podName := printf "%s-%d" $name $ordinal }}
{{- if lt $ordinal (int $.Values.replicas) }}{{ $members = append $members $podName }}{{ end }}
{{- with $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $ready = append $ready $podName }}{{ end }}
{{- end }}
{{- range dig "status" "containerStatuses" list $pod }}{{ $isRunning = or $isRunning (hasKey .state "running") }}{{ end }}
{{- $revision := dig "metadata" "labels" "controller-revision-hash" "" $pod }}
{{- $isOutdated = or $isOutdated (ne $revision (dig "status" "updateRevision" $revision $existing)) }}
{{- end }}
{{- end }}

{{- $changesPods := ne (include "norn.podChecksum" .) (dig "metadata" "annotations" "norn/pod-checksum" "" $existing) }}

{{- $claim := dig "spec" "volumeClaimTemplates" list $existing | first | default dict }}
{{- $changesClaims := ne $isPersistent (not (empty $claim)) }}
{{- if and $claim $isPersistent (not .Values.selectorOverride) }}
{{- $changesSize := ne (include "norn.bytes" $claim.spec.resources.requests.storage) (include "norn.bytes" .Values.persistence.size) }}
{{- $changesClass := ne (dig "spec" "storageClassName" "" $claim) (.Values.persistence.storageClass | default "") }}
{{- $changesClaims = or $changesSize $changesClass }}
{{- end }}

{{- /* A waiting member has read these settings at its start. A change to `join` must not stop a bootstrap in progress. */}}
{{- $membership := dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-membership" $name)) }}
{{- $allowsBootstrap := and (eq (get $membership "state") "join") (eq (toString .Values.initialClusterState) "auto") }}
{{- $changesMembership := or $allowsBootstrap (ne (get $membership "members") (include "norn.initialCluster" .)) }}

{{- /* The data must survive that. Without claims it is in the pods, and a retention policy can delete the claims. */}}
{{- $deletesClaims := eq (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" $existing) "Delete" }}
{{- $mayLoseData := empty $claim | ternary $isRunning $deletesClaims }}
{{- /* Without these settings, the StatefulSet is another chart's. */}}
{{- $isDown := and .Release.IsUpgrade $existing $membership (not $ready) }}
{{- $restartsAll := and $isDown (not $mayLoseData) (or $changesPods $changesClaims $changesMembership $isOutdated) }}

{{- dict "members" $members "ready" $ready "changesPods" $changesPods "changesClaims" $changesClaims "restartsAll" (not (empty $restartsAll)) | toJson }}
{{- end -}}
