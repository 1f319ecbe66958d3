{{/* What an upgrade does to the running pods. All of it needs `lookup`. */}}

{{/* It ignores comments and the formatting. */}}
{{- define "norn.podChecksum" -}}
{{ include "norn.memberPod" . | fromYaml | toJson | sha256sum }}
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
{{- $size := $claim.spec.resources.requests.storage }}
{{- /* Kubernetes turns 1024Mi into 1Gi, so only sizes with the same unit can be compared. */}}
{{- $hasSameUnit := eq (regexFind "[A-Za-z]*$" $size) (regexFind "[A-Za-z]*$" .Values.persistence.size) }}
{{- $changesSize := and $hasSameUnit (ne $size .Values.persistence.size) }}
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
