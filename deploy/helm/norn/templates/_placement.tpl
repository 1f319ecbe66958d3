{{/*
The members' `affinity` and `topologySpreadConstraints`. The chart adds only preferences. A requirement would leave a member pending when
there are too few nodes with room, or when its volume is on the node of another member.

The scheduler gives a node up to 200 points for pod anti-affinity, up to 200 for spread constraints, and at most 100 more than another node
for a lower load. So the chart uses both, and with equal weights an unused node or zone outweighs the load.

Zones are not a spread constraint, because a node that lacks the label of one constraint gets no points for any of them.
*/}}
{{- define "norn.placement" -}}
{{- $members := dict "matchLabels" (include "norn.memberSelector" . | fromYaml) }}
{{- $host := "kubernetes.io/hostname" }}

{{- /* The user's constraints replace the chart's, and decide about zones. They may name a label that the nodes lack, so hosts stay. */}}
{{- $constraints := .Values.topologySpreadConstraints }}
{{- $topologyKeys := list $host }}
{{- if not $constraints }}
{{- $constraints = list (dict "topologyKey" $host "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $members) }}
{{- $topologyKeys = append $topologyKeys "topology.kubernetes.io/zone" }}
{{- end }}

{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $antiAffinity := $affinity.podAntiAffinity | default dict }}
{{- $terms := $antiAffinity.preferredDuringSchedulingIgnoredDuringExecution | default list }}
{{- range $topologyKey := $topologyKeys }}
{{- $terms = append $terms (dict "weight" 100 "podAffinityTerm" (dict "topologyKey" $topologyKey "labelSelector" $members)) }}
{{- end }}
{{- $_ := set $antiAffinity "preferredDuringSchedulingIgnoredDuringExecution" $terms }}
{{- $_ := set $affinity "podAntiAffinity" $antiAffinity }}

{{- dict "affinity" $affinity "topologySpreadConstraints" $constraints | toYaml }}
{{- end -}}
