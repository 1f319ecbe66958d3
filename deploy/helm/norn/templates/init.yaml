{{- with include "norn.initJob" . }}
# Creates the cluster once. With the state `auto`, the members would do so whenever all their volumes are empty.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "norn.metadata" (list $ (trimPrefix (include "norn.name" $) .)) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "norn.podLabels" (list $ (include "norn.initSelector" $)) | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "norn.podSettings" $ | nindent 6 }}
      containers:
        - name: init
          {{- include "norn.image" $ | nindent 10 }}
          # `helm rollback` creates this job again, perhaps after the volumes were lost. So it must start within an hour of its rendering.
          # `nornctl init` fails if the claims already have a cluster.
          command: [sh, -c, "[ $(date +%s) -lt {{ add (now | unixEpoch) 3600 }} ] && nornctl init --command-timeout=24h || nornctl endpoint health --command-timeout=5m"]
          env:
            - {name: ETCDCTL_ENDPOINTS, value: "{{ include "norn.clientScheme" $ }}://{{ include "norn.name" $ }}-0.{{ include "norn.memberDomain" $ }}:2379"}
            {{- include "norn.clientEnvironment" $ | trim | nindent 12 }}
          resources: {{ toJson $.Values.backup.resources }}
          securityContext: {{ toJson $.Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          {{- if $.Values.tls.client.enabled }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/norn/client, readOnly: true}
      volumes:
        - name: client-tls
          secret:
            secretName: {{ include "norn.tlsSecret" (list $ "client") | quote }}
            {{- if not $.Values.tls.client.requireCertificate }}
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
          {{- end }}
{{- end }}
