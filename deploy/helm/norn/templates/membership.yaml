{{- $name := include "norn.name" . }}
{{- /* It is empty under `helm template`, which GitOps tools may use. */}}
{{- $members := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and (gt (dig "spec" "replicas" 0 $members | int) (int .Values.replicas)) (not .Values.allowScaleDown) }}
{{- fail "fewer replicas remove no member, and can cost the quorum: run `nornctl member remove` for the last members, then set allowScaleDown=true" }}
{{- end }}
# Only a member with an empty volume needs these settings. They are not in the pod template, so that a change restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "norn.metadata" (list . "-membership") | nindent 2 }}
data:
  {{- /* Without claims, members that are all empty have no data to wait for. */}}
  state: {{ .Values.initialClusterState | default (empty (include "norn.isPersistent" .) | ternary "auto" "join") }}
  members: {{ include "norn.initialCluster" . | quote }}
  {{- with include "norn.initJob" . }}
  initJob: {{ . }}
  {{- end }}
