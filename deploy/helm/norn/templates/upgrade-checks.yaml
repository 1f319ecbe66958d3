{{- /* Refuses changes that a running cluster does not survive. Helm would apply the other objects first. It renders no object. */}}
{{- if ne (int .Values.skipChecksInRevision) .Release.Revision }}
{{- $override := printf "skipChecksInRevision=%d" .Release.Revision }}
{{- $name := include "norn.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $rollout := include "norn.rollout" . | fromJson }}
{{- if $rollout.changesPods }}
{{- /* A rollout ignores the disruption budget. It begins with the highest pod, and waits for each, so only lower pods are down meanwhile. */}}
{{- $quorum := div (len $rollout.members) 2 | add1 }}
{{- $down := list }}
{{- range $rollout.members }}
{{- if not (has . $rollout.ready) }}
{{- $down = append $down . }}
{{- else if and $down (lt (sub (len $rollout.members) (len $down) | add -1) $quorum) }}
{{- $problem := printf "this upgrade would restart %s and cost the quorum, because these members are not ready: %s" . (join ", " $down) }}
{{- $check := printf "kubectl --namespace %s exec %s -- nornctl diagnose" $.Release.Namespace . }}
{{- fail (printf "%s. Repair them first: `%s` says how. If only this upgrade can, accept an outage with %s" $problem $check $override) }}
{{- end }}
{{- end }}
{{- end }}
{{- if not $existing }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOwn := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $isStore := false }}
{{- range .spec.template.spec.containers }}{{ $isStore = or $isStore (eq .name "norn" "etcd") }}{{ end }}
{{- if and $isOwn $isStore (not (hasKey $.Release.nornClusters .metadata.name)) }}
{{- fail (printf "an empty cluster would replace this release's: set fullnameOverride=%s, or %s to add a second one" .metadata.name $override) }}
{{- end }}
{{- end }}
{{- else }}
{{- $selector := include "norn.workloadSelector" (list (include "norn.memberSelector" .) $existing) | fromYaml }}
{{- if not (deepEqual $selector $existing.spec.selector.matchLabels) }}
{{- fail (printf "the selector of a StatefulSet cannot change: set selectorOverride to %s" (toJson $existing.spec.selector.matchLabels)) }}
{{- end }}
{{- if include "norn.clusterSelector" . }}
{{- $unlabelled := list }}
{{- range until (int $existing.spec.replicas) }}
{{- with (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .)).metadata }}
{{- if not (hasKey .labels "norn/cluster") }}{{ $unlabelled = append $unlabelled .name }}{{ end }}
{{- end }}
{{- end }}
{{- with $unlabelled }}
{{- $command := printf "kubectl --namespace %s label pod %s norn/cluster=%s" $.Release.Namespace (join " " .) $name }}
{{- fail (printf "this release has several clusters, and the Services need a label to tell their pods apart: run `%s`" $command) }}
{{- end }}
{{- end }}
{{- $pod := $existing.spec.template.spec }}
{{- $member := dict }}
{{- range $pod.containers }}{{ if eq .name "norn" }}{{ $member = . }}{{ end }}{{ end }}
{{- if $member }}
{{- $remedy := printf "To correct a wrong value, set %s" $override }}
{{- if $rollout.changesClaims }}
{{- $hadClaims := not (empty $existing.spec.volumeClaimTemplates) }}
{{- $isBound := false }}
{{- range $rollout.members }}
{{- $isBound = or $isBound (dig "spec" "volumeName" "" (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s" .))) }}
{{- end }}
{{- if ne $hadClaims (include "norn.isPersistent" . | empty | not) }}
{{- if or (not $rollout.restartsAll) (and $hadClaims $isBound) }}
{{- fail (printf "the members would start without their data: set persistence.enabled=%t, or restore a snapshot into a new release" $hadClaims) }}
{{- end }}
{{- else if not $rollout.restartsAll }}
{{- fail "a StatefulSet cannot change persistence.size or persistence.storageClass: follow \"Larger volumes\" in docs/deploying/helm.md" }}
{{- end }}
{{- end }}
{{- $before := dig "data" "members" "" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-membership" $name)) | splitList "," | first }}
{{- if and $before (not (hasSuffix (printf "=%s://%s-0.%s:2380" (include "norn.peerScheme" .) $name (include "norn.memberDomain" .)) $before)) }}
{{- fail (printf "members store their peer URLs, such as %s, so tls.peer.enabled and clusterDomain cannot change. %s" $before $remedy) }}
{{- end }}
{{- /* Members that restart together never meet one with the old certificates. */}}
{{- if not $rollout.restartsAll }}
{{- $isSelfSigned := has "--peer-auto-tls" $member.args }}
{{- if and .Values.tls.peer.enabled (ne $isSelfSigned (default false .Values.tls.peer.selfSigned)) }}
{{- fail (printf "old and new members would reject each other, so tls.peer.selfSigned cannot change. %s" $remedy) }}
{{- end }}
{{- $secret := include "norn.tlsSecret" (list . "peer") }}
{{- range $pod.volumes }}
{{- if and (eq .name "peer-tls") (not $isSelfSigned) (ne .secret.secretName $secret) }}
{{- $old := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace .secret.secretName) | b64dec | trim }}
{{- $new := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $secret) | b64dec | trim }}
{{- if not (and $new (eq $new $old)) }}
{{- fail (printf "the CA in the secret %s is not the running members'. %s" $secret $remedy) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
