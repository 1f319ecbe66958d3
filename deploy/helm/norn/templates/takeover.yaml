{{- /* Refuses to take over a StatefulSet of Bitnami's chart with values that would cost a member. It renders no object. */}}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "norn.name" .) }}
{{- if and .Values.selectorOverride .Release.IsUpgrade (not $existing) }}
{{- /* Under `helm template`, no lookup finds anything. */}}
{{- if lookup "v1" "Namespace" "" .Release.Namespace }}
{{- fail (printf "there is no StatefulSet %s to take over, and the upgrade would delete the old one: set fullnameOverride to its name" (include "norn.name" .)) }}
{{- end }}
{{- end }}
{{- range dig "spec" "template" "spec" "containers" list $existing }}
{{- if eq .name "etcd" }}
{{- $selector := include "norn.memberSelector" $ | fromYaml }}
{{- if not (deepEqual $selector $existing.spec.selector.matchLabels) }}
{{- fail (printf "the selector of a StatefulSet cannot change: set selectorOverride to %s" (toJson $existing.spec.selector.matchLabels)) }}
{{- end }}
{{- if dig "lifecycle" "preStop" "" . }}
{{- fail "the running pods remove their member when they stop: first upgrade with Bitnami's chart and removeMemberOnContainerTermination=false" }}
{{- end }}
{{- if not $existing.spec.volumeClaimTemplates }}
{{- fail "the running members have no claims, so their data cannot be taken over: restore a snapshot into a new release" }}
{{- end }}
{{- $variables := dict }}
{{- range .env }}{{ $_ := set $variables .name (.value | default "") }}{{ end }}
{{- range $kind := list "client" "peer" }}
{{- $hasTls := get $variables (printf "ETCD_LISTEN_%s_URLS" (upper $kind)) | hasPrefix "https" }}
{{- if ne $hasTls (get $.Values.tls $kind).enabled }}
{{- fail (printf "the running members must stay reachable: set tls.%s.enabled=%t" $kind $hasTls) }}
{{- end }}
{{- end }}
{{- if hasKey $variables "ETCD_PEER_AUTO_TLS" | ne (default false $.Values.tls.peer.selfSigned) }}
{{- fail (printf "the running members must accept their peers: set tls.peer.selfSigned=%t" (hasKey $variables "ETCD_PEER_AUTO_TLS")) }}
{{- end }}
{{- if and (hasKey $variables "ETCD_PEER_CERT_FILE") (not $.Values.tls.peer.existingSecret) }}
{{- fail "the running members accept only their own CA: name a secret with their certificate in tls.peer.existingSecret" }}
{{- end }}
{{- if and (hasKey $variables "ETCD_ROOT_PASSWORD" | not) $.Values.auth.enabled }}
{{- fail "the running members have no root password: set auth.enabled=false" }}
{{- end }}
{{- if and $.Values.auth.enabled (not $.Values.auth.existingSecret) }}
{{- fail "the running members have a root password: name its secret in auth.existingSecret" }}
{{- end }}
{{- if and (get $variables "ETCD_AUTH_TOKEN" | hasPrefix "jwt") (not (get $.Values.flags "auth-token")) }}
{{- fail "the running members issue JWTs, which the new ones must accept: set flags.auth-token, and mount the key" }}
{{- end }}
{{- $owner := dig "securityContext" "runAsUser" 0 . | int }}
{{- $user := $.Values.securityContext.runAsUser | default $.Values.podSecurityContext.runAsUser | int }}
{{- if and $owner $user (ne $owner $user) }}
{{- fail (printf "the files on the claims belong to another user: set podSecurityContext.runAsUser=%d" $owner) }}
{{- end }}
{{- end }}
{{- end }}
