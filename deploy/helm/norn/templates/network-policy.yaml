{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "norn.selector" . | fromYaml | toJson }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector: {matchLabels: {{ include "norn.memberSelector" . | fromYaml | toJson }}}
    - ports: [{port: 2379}]
      from:
        - podSelector: {matchLabels: {{ include "norn.selector" . | fromYaml | toJson }}}
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
    - ports: [{port: 2381}]
      from:
        {{- toYaml .Values.networkPolicy.metrics | nindent 8 }}
{{- end }}
