{{- if .Values.networkPolicy.enabled }}
{{- $members := dict "matchLabels" (include "norn.memberSelector" . | fromYaml) | toJson }}
{{- $backup := dict "matchLabels" (include "norn.backupSelector" . | fromYaml) | toJson }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
spec:
  podSelector: {{ $members }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector: {{ $members }}
    - ports: [{port: 2379}]
      from:
        - podSelector: {{ $members }}
        - podSelector: {{ $backup }}
        {{- if include "norn.initJob" . }}
        - podSelector: {{ dict "matchLabels" (include "norn.initSelector" . | fromYaml) | toJson }}
        {{- end }}
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
    - ports: [{port: 2381}]
      from: {{ toJson .Values.networkPolicy.metrics }}
{{- if .Values.backup.target }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "norn.metadata" (list . "-backup") | nindent 2 }}
spec:
  podSelector: {{ $backup }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2381}]
      from: {{ toJson .Values.networkPolicy.metrics }}
{{- end }}
{{- end }}
