{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $key := .Values.auth.existingSecretKey }}
{{- $previous := lookup "v1" "Secret" .Release.Namespace (include "norn.passwordSecret" .) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "norn.keptMetadata" (list . "-root") | nindent 2 }}
# A tool that renders the chart without `lookup` generates another password each time. It must fail, and not overwrite the only copy.
immutable: true
data:
  {{ quote $key }}: {{ dig "data" $key (randAlphaNum 32 | b64enc) $previous | quote }}
{{- end }}
{{- if and .Values.auth.enabled .Values.auth.existingSecret }}
{{- if dig "data" .Values.auth.existingSecretKey "" (lookup "v1" "Secret" .Release.Namespace .Values.auth.existingSecret) | b64dec | hasSuffix "\n" }}
{{- fail "the password in auth.existingSecret ends with a newline, which the members drop and their clients keep: create it with --from-literal" }}
{{- end }}
{{- end }}
