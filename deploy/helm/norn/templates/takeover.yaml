{{- /* Refuses to take over a StatefulSet of Bitnami's chart with values that would cost a member. It renders no object. */}}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "norn.name" .) }}
{{- range dig "spec" "template" "spec" "containers" list $existing }}
{{- if and (eq .name "etcd") (ne (int $.Values.skipChecksInRevision) $.Release.Revision) }}
{{- if ne $existing.spec.podManagementPolicy "Parallel" }}
{{- fail "the StatefulSet's podManagementPolicy must become Parallel: check your values, and first run `kubectl delete statefulset --cascade=orphan` for it" }}
{{- end }}
{{- if ne (dig "status" "updatedReplicas" 0 $existing | int) (int $existing.spec.replicas) }}
{{- fail "the last rollout of etcd is incomplete: wait for `kubectl rollout status`" }}
{{- end }}
{{- if dig "lifecycle" "preStop" "" . }}
{{- fail "the running pods remove their member when they stop: first upgrade with Bitnami's chart and removeMemberOnContainerTermination=false" }}
{{- end }}
{{- if not $existing.spec.volumeClaimTemplates }}
{{- fail "the running members have no claims, so their data cannot be taken over: restore a snapshot into a new release" }}
{{- end }}
{{- if ne (int $existing.spec.replicas) (int $.Values.replicas) }}
{{- fail (printf "etcd admits no new members by itself: set replicas=%d until the move is complete" (int $existing.spec.replicas)) }}
{{- end }}
{{- $variables := dict }}
{{- range .env }}{{ $_ := set $variables .name (.value | default "") }}{{ end }}
{{- with get $variables "ETCD_INITIAL_ADVERTISE_PEER_URLS" }}
{{- if not (hasSuffix (printf ".%s:2380" (include "norn.memberDomain" $)) .) }}
{{- fail (printf "the running members have the peer URL %s: set clusterDomain to match it. The port must be 2380" .) }}
{{- end }}
{{- end }}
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
{{- if and (hasKey $variables "ETCD_CERT_FILE") (not $.Values.tls.client.existingSecret) }}
{{- fail "the clients trust the running members' CA: name a secret with their certificate in tls.client.existingSecret" }}
{{- end }}
{{- if and (or (hasKey $variables "ETCD_CLIENT_CERT_AUTH") (hasKey $variables "ETCD_TRUSTED_CA_FILE")) (not $.Values.tls.client.requireCertificate) }}
{{- fail "the running members require client certificates: set tls.client.requireCertificate=true" }}
{{- end }}
{{- $hasPassword := or (hasKey $variables "ETCD_ROOT_PASSWORD") (hasKey $variables "ETCD_ROOT_PASSWORD_FILE") }}
{{- if ne $hasPassword $.Values.auth.enabled }}
{{- fail (printf "authentication cannot change during the move: set auth.enabled=%t" $hasPassword) }}
{{- end }}
{{- if and $.Values.auth.enabled (not $.Values.auth.existingSecret) }}
{{- fail "the running members have a root password: name its secret in auth.existingSecret" }}
{{- end }}
{{- if and (get $variables "ETCD_AUTH_TOKEN" | hasPrefix "jwt") (not (get ($.Values.flags | default dict) "auth-token")) }}
{{- fail "the running members issue JWTs, which the new ones must accept: set flags.auth-token, and mount the key" }}
{{- end }}
{{- $secrets := list $.Values.auth.existingSecret $.Values.tls.client.existingSecret $.Values.tls.peer.existingSecret }}
{{- range $.Values.extraVolumes }}{{ $secrets = append $secrets (dig "secret" "secretName" "" .) }}{{ end }}
{{- range $secret := compact $secrets }}
{{- $annotations := dig "metadata" "annotations" dict (lookup "v1" "Secret" $.Release.Namespace $secret) }}
{{- if and (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) (ne (get $annotations "helm.sh/resource-policy") "keep") }}
{{- fail (printf "the upgrade would delete a secret that the members need: run `kubectl annotate secret %s helm.sh/resource-policy=keep`" $secret) }}
{{- end }}
{{- end }}
{{- $owner := dig "securityContext" "runAsUser" 0 . | int }}
{{- $user := ($.Values.securityContext).runAsUser | default ($.Values.podSecurityContext).runAsUser | int }}
{{- if and $owner $user (ne $owner $user) }}
{{- fail (printf "the files on the claims belong to another user: set podSecurityContext.runAsUser=%d" $owner) }}
{{- end }}
{{- end }}
{{- end }}
