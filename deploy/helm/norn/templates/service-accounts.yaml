{{- $accounts := dict "member" .Values.serviceAccount }}
{{- if .Values.backup.target }}
{{- $_ := set $accounts "backup" .Values.backup.serviceAccount }}
{{- end }}
{{- range $component, $account := $accounts }}
{{- if ($account).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include (printf "norn.%sAccount" $component) $ | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "norn.labels" $ | nindent 4 }}
  {{- with $account.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
