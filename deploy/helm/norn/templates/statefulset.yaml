{{- $name := include "norn.name" . }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
  annotations:
    # Tells the next upgrade whether it restarts the members.
    norn/pod-checksum: {{ include "norn.podChecksum" . | quote }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No member is ready before a quorum runs.
  podManagementPolicy: Parallel
  # Lets clients reconnect to a restarted member before the next one stops.
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "norn.workloadSelector" (list (include "norn.memberSelector" .) $existing) | nindent 6 }}
  {{- include "norn.memberPod" . }}
{{- define "norn.memberPod" }}
{{- $name := include "norn.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "norn.memberDomain" .) }}
{{- $scheme := include "norn.clientScheme" . }}
  template:
    metadata:
      labels:
        {{- include "norn.podLabels" (list . (include "norn.memberSelector" .)) | nindent 8 }}
      annotations:
        {{- merge (dict "kubectl.kubernetes.io/default-container" "norn") (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      # Kubernetes keeps the account of a StatefulSet that is taken over unless another is named, and Helm deletes that account.
      serviceAccountName: {{ include "norn.memberAccount" . | quote }}
      {{- include "norn.podSettings" . | nindent 6 }}
      {{- include "norn.placement" . | nindent 6 }}
      initContainers:
        - name: recover
          {{- include "norn.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - {{ .Files.Get "files/recover.sh" | toYaml | indent 12 | trim }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PEER_URL, value: "{{ include "norn.peerScheme" . }}://{{ $host }}:2380"}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/norn}
      containers:
        - name: norn
          {{- include "norn.image" . | nindent 10 }}
          command: [nornd]
          # The manual's commands leave their requests for recover.sh there. The drop-in image has another default.
          workingDir: /var/lib/norn
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/norn/data
            - --initial-cluster-token={{ .Release.Namespace }}/{{ $name }}
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tls.client.enabled }}
            - --cert-file=/etc/norn/client/tls.crt
            - --key-file=/etc/norn/client/tls.key
            {{- if .Values.tls.client.requireCertificate }}
            - --trusted-ca-file=/etc/norn/client/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- end }}
            {{- if and .Values.tls.peer.enabled .Values.tls.peer.selfSigned }}
            - --peer-auto-tls
            {{- else if .Values.tls.peer.enabled }}
            - --peer-cert-file=/etc/norn/peer/tls.crt
            - --peer-key-file=/etc/norn/peer/tls.key
            - --peer-trusted-ca-file=/etc/norn/peer/ca.crt
            - --peer-client-cert-auth
            # A pod's address changes, and its reverse DNS record lags. Only members have a certificate of the peer CA.
            - --peer-skip-client-san-verification
            {{- end }}
            {{- if include "norn.verifiesStrictly" . }}
            - --strict-cert-verification
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --initial-root-password-file=/etc/norn/root/password
            {{- end }}
            {{- include "norn.flags" .Values.flags | trim | nindent 12 }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_INITIAL_CLUSTER, valueFrom: {configMapKeyRef: {name: {{ $name }}-membership, key: members}}}
            - {name: ETCD_INITIAL_CLUSTER_STATE, valueFrom: {configMapKeyRef: {name: {{ $name }}-membership, key: state}}}
            - {name: ETCDCTL_ENDPOINTS, value: "{{ $scheme }}://{{ $host }}:2379"}
            {{- include "norn.clientEnvironment" . | trim | nindent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A restart does not help a member that waits for others, and /livez passes for it.
          livenessProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 8}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
          # An hour, to open or repair a large store.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1800}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/norn}
            {{- range $kind := list "client" "peer" }}
            {{- if (get $.Values.tls $kind).enabled }}
            - {name: {{ $kind }}-tls, mountPath: /etc/norn/{{ $kind }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - {name: root, mountPath: /etc/norn/root, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if not (include "norn.isPersistent" .) }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- range $kind := list "client" "peer" }}
        {{- if (get $.Values.tls $kind).enabled }}
        - {name: {{ $kind }}-tls, secret: {secretName: {{ include "norn.tlsSecret" (list $ $kind) | quote }}}}
        {{- end }}
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: root
          secret:
            secretName: {{ include "norn.passwordSecret" . | quote }}
            items: [{key: {{ .Values.auth.existingSecretKey | quote }}, path: password}]
        {{- end }}
{{- end }}
  {{- if include "norn.isPersistent" . }}
  {{- /* They cannot change, and those of another chart may have labels or a selector. */}}
  {{- with and .Values.selectorOverride (dig "spec" "volumeClaimTemplates" list $existing) }}
  volumeClaimTemplates: {{ toJson . }}
  {{- else }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.persistence.size }}}}
  {{- end }}
  {{- else if eq (int .Values.replicas) 2 }}
  {{- fail "two members without claims lose their quorum for good when one restarts: set replicas to 1 or 3, or persistence.enabled=true" }}
  {{- end }}
{{- if gt (int .Values.replicas) 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  # When Helm 3 takes over another chart's budget, it keeps the fields that are not named here, and these two exclude each other.
  minAvailable: null
  selector:
    matchLabels:
      {{- include "norn.memberSelector" . | nindent 6 }}
{{- end }}
