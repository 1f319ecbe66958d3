{{- with .Values.backup }}
{{- if .target }}
{{- if and (hasPrefix "/" .target) (not .existingClaim) }}
{{- fail "backup.target is a directory: name the claim for /backup in backup.existingClaim" }}
{{- end }}
{{- $existing := lookup "apps/v1" "Deployment" $.Release.Namespace (printf "%s-backup" (include "norn.name" $)) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "norn.metadata" (list $ "-backup") | nindent 2 }}
spec:
  replicas: 1
  # Only one node may be able to mount the claim.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "norn.workloadSelector" (list (include "norn.backupSelector" $) $existing) | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "norn.podLabels" (list $ (include "norn.backupSelector" $)) | nindent 8 }}
      {{- with .podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "norn.backupAccount" $ | quote }}
      {{- include "norn.podSettings" $ | nindent 6 }}
      containers:
        - name: backup
          {{- include "norn.image" $ | nindent 10 }}
          command: [nornbackup, follow, {{ quote .target }}]
          args:
            - --listen-metrics=0.0.0.0:2381
            {{- include "norn.flags" .flags | trim | nindent 12 }}
            {{- if .keySecret }}
            - --encryption-key-file=/etc/norn/key/backup.key
            {{- end }}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: "{{ include "norn.clientScheme" $ }}://{{ include "norn.serviceHost" $ }}:2379"}
            {{- include "norn.clientEnvironment" $ | trim | nindent 12 }}
            # For the manual's command that restores a backup.
            - {name: BACKUP_TARGET, value: {{ quote .target }}}
            {{- if .keySecret }}
            - {name: BACKUP_KEY_FILE, value: /etc/norn/key/backup.key}
            {{- end }}
            {{- range .extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .environmentSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2381}
          resources: {{ toJson .resources }}
          securityContext: {{ toJson $.Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            # Snapshots pass through it.
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.tls.client.enabled }}
            - {name: client-tls, mountPath: /etc/norn/client, readOnly: true}
            {{- end }}
            {{- if .keySecret }}
            - {name: key, mountPath: /etc/norn/key, readOnly: true}
            {{- end }}
            {{- if .existingClaim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- range .extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range .extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- if $.Values.tls.client.enabled }}
        - name: client-tls
          secret:
            secretName: {{ include "norn.tlsSecret" (list $ "client") | quote }}
            {{- if not $.Values.tls.client.requireCertificate }}
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
        {{- end }}
        {{- with .keySecret }}
        - {name: key, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with .existingClaim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
{{- end }}
{{- end }}
