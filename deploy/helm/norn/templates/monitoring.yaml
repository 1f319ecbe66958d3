{{- $metadata := include "norn.metadata" (list . "") | fromYaml | merge (dict "labels" (.Values.monitoring.labels | default dict | deepCopy)) }}
{{- if .Values.monitoring.podMonitor }}
{{- range $component := .Values.backup.target | empty | ternary (list "member") (list "member" "backup") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ merge (dict "name" (printf "%s-%s" $metadata.name $component | trimSuffix "-member")) $metadata | toJson }}
spec:
  selector:
    matchLabels: {{ include (printf "norn.%sSelector" $component) $ | fromYaml | toJson }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # The rules assume one job for a cluster's members, and one for its backup.
        - targetLabel: job
          replacement: {{ $.Release.Namespace }}/{{ $metadata.name }}/{{ $component }}
        # Unlike its address, a member's name survives a restart.
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        {{- if and $.Values.backup.target (eq $component "member") }}
        # A backup pod without an address is no target. This label tells NornBackupIsDown that its job should have one.
        - targetLabel: backup_job
          replacement: {{ $.Release.Namespace }}/{{ $metadata.name }}/backup
        {{- end }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $metadata }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ merge (dict "name" (printf "%s-dashboard" $metadata.name) "labels" (dict "grafana_dashboard" "1")) $metadata | toJson }}
data:
  norn.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
