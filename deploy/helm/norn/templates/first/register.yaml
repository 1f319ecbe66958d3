{{- /*
Lets the copies of this chart in one release, which a parent chart lists under aliases, find each other. All of them share the map
.Release, and Helm renders deeper paths first, so each copy registers here before any renders an object. It renders no object itself.
*/}}
{{- $clusters := .Release.nornClusters | default dict }}
{{- $_ := set .Release "nornClusters" $clusters }}
{{- $name := include "norn.name" . }}
{{- $selector := include "norn.plainMemberSelector" . | fromYaml }}
{{- with get $clusters $name }}
{{- fail (printf "the dependencies %s and %s both name their objects %s: give the new one a nameOverride" .alias $.Chart.Name $name) }}
{{- end }}
{{- range $clusters }}
{{- /* That happens to a copy in a more deeply nested chart. */}}
{{- if and .isRendered (deepEqual .selector $selector) }}
{{- fail (printf "the Services of the dependency %s would select the pods of %s: give the new one a nameOverride" .alias $.Chart.Name) }}
{{- end }}
{{- end }}
{{- $_ := set $clusters $name (dict "alias" .Chart.Name "selector" $selector) }}
