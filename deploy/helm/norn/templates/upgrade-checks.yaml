{{- /* Refuses changes that a running cluster does not survive. Helm would apply the other objects first. It renders no object. */}}
{{- if not .Values.skipChecks }}
{{- $name := include "norn.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if not $existing }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOwn := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- if and $isOwn (has (first .spec.template.spec.containers).name (list "norn" "etcd")) }}
{{- fail (printf "an empty cluster would replace this release's: set fullnameOverride=%s, or skipChecks=true to add a second one" .metadata.name) }}
{{- end }}
{{- end }}
{{- else }}
{{- if not (deepEqual (include "norn.memberSelector" . | fromYaml) $existing.spec.selector.matchLabels) }}
{{- fail (printf "the selector of a StatefulSet cannot change: set selectorOverride to %s" (toJson $existing.spec.selector.matchLabels)) }}
{{- end }}
{{- $pod := $existing.spec.template.spec }}
{{- if eq (first $pod.containers).name "norn" }}
{{- $remedy := "To correct a wrong value, set skipChecks=true for this upgrade" }}
{{- $before := dig "data" "members" "" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-membership" $name)) | splitList "," | first }}
{{- if and $before (not (hasSuffix (printf "=%s://%s-0.%s:2380" (include "norn.peerScheme" .) $name (include "norn.memberDomain" .)) $before)) }}
{{- fail (printf "members store their peer URLs, such as %s, so tls.peer.enabled and clusterDomain cannot change. %s" $before $remedy) }}
{{- end }}
{{- $isSelfSigned := has "--peer-auto-tls" (first $pod.containers).args }}
{{- if and .Values.tls.peer.enabled (ne $isSelfSigned (default false .Values.tls.peer.selfSigned)) }}
{{- fail (printf "old and new members would reject each other, so tls.peer.selfSigned cannot change. %s" $remedy) }}
{{- end }}
{{- $secret := include "norn.tlsSecret" (list . "peer") }}
{{- range $pod.volumes }}
{{- if and (eq .name "peer-tls") (not $isSelfSigned) (ne .secret.secretName $secret) }}
{{- $old := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace .secret.secretName) | b64dec | trim }}
{{- $new := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $secret) | b64dec | trim }}
{{- if not (and $new (contains $new $old)) }}
{{- fail (printf "the running members do not trust the CA of the secret %s. %s" $secret $remedy) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
