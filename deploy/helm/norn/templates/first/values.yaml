{{- /*
Removes the entries that the user has unset, before any other template reads the values. It renders no object.

Helm does not do that reliably. It keeps a null that overrides a parent chart's entry. It ignores a null with `--reuse-values`, and Helm 4
ignores one in a parent's values.yaml. So in the maps that have default entries, an empty string unsets an entry too, as it does in `flags`.
*/}}
{{- /* Takes a map, and the list of the values that unset an entry. A nested map goes with its last entry. */}}
{{- define "norn.removeUnset" }}
{{- $map := first . }}
{{- $unsetValues := last . }}
{{- range $key, $value := $map }}
{{- if has $value $unsetValues }}
{{- $_ := unset $map $key }}
{{- else if and (kindIs "map" $value) $value }}
{{- include "norn.removeUnset" (list $value $unsetValues) }}
{{- if not $value }}{{ $_ := unset $map $key }}{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- $values := .Values }}
{{- $backup := $values.backup }}
{{- range $map := list $values.podSecurityContext $values.securityContext $values.resources $backup.resources }}
{{- include "norn.removeUnset" (list $map (list nil "")) }}
{{- end }}

{{- /* An empty string is a valid label or annotation. */}}
{{- $labels := list $values.commonLabels $values.podLabels $values.monitoring.labels $values.nodeSelector $values.selectorOverride }}
{{- $annotations := list $values.podAnnotations $backup.podAnnotations $values.service.annotations }}
{{- $accountAnnotations := list ($values.serviceAccount).annotations ($backup.serviceAccount).annotations }}
{{- range $map := concat $labels $annotations $accountAnnotations (list $values.affinity $values.tls.certManager.issuerRef) }}
{{- include "norn.removeUnset" (list $map (list nil)) }}
{{- end }}
