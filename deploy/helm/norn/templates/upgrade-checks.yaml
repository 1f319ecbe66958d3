{{- /* Refuses changes that a running cluster does not survive. Helm would apply the other objects first. It renders no object. */}}
{{- if ne (int .Values.skipChecksInRevision) .Release.Revision }}
{{- $override := printf "skipChecksInRevision=%d" .Release.Revision }}
{{- $name := include "norn.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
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
{{- $before := dig "data" "members" "" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-membership" $name)) | splitList "," | first }}
{{- if and $before (not (hasSuffix (printf "=%s://%s-0.%s:2380" (include "norn.peerScheme" .) $name (include "norn.memberDomain" .)) $before)) }}
{{- fail (printf "members store their peer URLs, such as %s, so tls.peer.enabled and clusterDomain cannot change. %s" $before $remedy) }}
{{- end }}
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
