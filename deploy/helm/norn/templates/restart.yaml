{{- /*
A StatefulSet updates a pod only when the previous one is ready, and no member is ready alone. So an upgrade could never repair a cluster
whose members are all down, such as one that was installed with a wrong tag.

Helm deletes the object that has a hook's name before it creates the hook, and deletes the hook afterwards. These hooks do nothing else:
they remove the StatefulSet with its pods, and the upgrade creates it again. That needs neither an image nor access to the API for a pod.

Helm 4 gives hooks and templates to a post-renderer together, and Kustomize refuses two objects with one name. So the StatefulSet is the only
item of a list that has another name. Kubernetes' libraries treat every object with `items` as a list, and Kustomize only a kind that ends
with `List`.
*/}}
{{- define "norn.emptyStatefulSet" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
spec:
  replicas: 0
  serviceName: {{ include "norn.name" . }}-headless
  selector:
    matchLabels:
      {{- include "norn.memberSelector" . | nindent 6 }}
  {{- include "norn.memberPod" . }}
  {{- if include "norn.isPersistent" . }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: "1"}}}
  {{- end }}
{{- end }}
{{- $rollout := include "norn.rollout" . | fromJson }}
{{- if $rollout.restartsAll }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "norn.metadata" (list . "-restart") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
items:
  - {{- include "norn.emptyStatefulSet" . | nindent 4 }}
{{- end }}
{{- /*
A claim with a wrong class or size would stay pending, also after `helm uninstall`. Only one that a StatefulSet of this cluster has created,
has never had a volume, and names no data, is removed.
*/}}
{{- if or .Release.IsInstall (and $rollout.restartsAll $rollout.changesClaims) }}
{{- $selector := include "norn.plainMemberSelector" . | fromYaml }}
{{- range $rollout.members }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s" .) }}
{{- $labels := dig "metadata" "labels" dict $claim }}
{{- $isOwn := deepEqual $labels (merge (deepCopy $selector) $labels) }}
{{- if and $isOwn (eq (dig "status" "phase" "" $claim) "Pending") }}
{{- if not (or $claim.spec.volumeName $claim.spec.selector $claim.spec.dataSource $claim.spec.dataSourceRef) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim.metadata.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "norn.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # After the StatefulSet, which would create the claim again.
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: "1"}}
  # No volume matches.
  storageClassName: ""
  selector: {matchLabels: {norn/cluster: placeholder}}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
