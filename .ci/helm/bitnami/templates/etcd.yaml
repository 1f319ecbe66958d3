{{- if not .Values.disabled }}
{{- $name := printf "%s-etcd" .Release.Name }}
{{- $domain := printf "%s-headless.%s.svc.cluster.local" $name .Release.Namespace }}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "etcd" | toJson }}
{{- $securityContext := `{runAsUser: 1001, runAsGroup: 1001, runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]},
            seccompProfile: {type: RuntimeDefault}}` }}
{{- $password := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "etcd-root-password" (randAlphaNum 10 | b64enc) }}
{{- $key := lookup "v1" "Secret" .Release.Namespace (printf "%s-jwt-token" $name) | dig "data" "jwt-token.pem" "" }}
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}, labels: {{ $labels }}}
data: {etcd-root-password: {{ quote $password }}}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}-jwt-token, labels: {{ $labels }}}
data: {jwt-token.pem: {{ or $key (genPrivateKey "rsa" | b64enc) | quote }}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}, labels: {{ $labels }}}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}, labels: {{ $labels }}}
spec: {minAvailable: 51%, selector: {matchLabels: {{ $labels }}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: {{ $name }}, labels: {{ $labels }}}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  policyTypes: [Ingress, Egress]
  ingress: [{ports: [{port: 2379}, {port: 2380}]}]
  egress: [{}]
---
# The real job removes the members that a scale-down leaves behind. It stays after it has run, with two of the members' three labels.
{{- $jobLabels := set (fromJson $labels) "app.kubernetes.io/component" "etcd-pre-upgrade-job" | toJson }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-pre-upgrade
  labels: {{ $jobLabels }}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  template:
    metadata: {labels: {{ $jobLabels }}}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      containers: [{name: pre-upgrade-job, image: "localhost/pause:1", command: ["true"], securityContext: {{ $securityContext }}}]
{{- range $suffix := list "" "-headless" }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}{{ $suffix }}, labels: {{ $labels }}}
spec:
  {{- if $suffix }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- else }}
  sessionAffinity: None
  {{- end }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
  selector: {{ $labels }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}, labels: {{ $labels }}}
spec:
  replicas: 3
  serviceName: {{ $name }}-headless
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      securityContext: {fsGroup: 1001}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}}
      containers:
        - name: etcd
          image: localhost/pause:1
          command: [etcd]
          securityContext: {{ $securityContext }}
          env:
            - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $name }}, key: etcd-root-password}}}
            - {name: ETCD_DATA_DIR, value: /bitnami/etcd/data}
            - {name: ETCD_AUTH_TOKEN, value: "jwt,priv-key=/token/jwt-token.pem,sign-method=RS256,ttl=10m"}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - name: ETCD_ADVERTISE_CLIENT_URLS
              value: http://$(ETCD_NAME).{{ $domain }}:2379,http://{{ $name }}.{{ .Release.Namespace }}.svc.cluster.local:2379
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).{{ $domain }}:2380"}
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: etcd-cluster-k8s}
            - name: ETCD_INITIAL_CLUSTER
              value: {{ range until 3 }}{{ if . }},{{ end }}{{ $name }}-{{ . }}=http://{{ $name }}-{{ . }}.{{ $domain }}:2380{{ end }}
          ports: [{name: client, containerPort: 2379}, {name: peer, containerPort: 2380}]
          readinessProbe: {httpGet: {path: /health, port: client}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: token, mountPath: /token}]
      volumes: [{name: token, secret: {secretName: {{ $name }}-jwt-token}}]
  volumeClaimTemplates:
    - metadata: {name: data, labels: {tier: storage}}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
{{- end }}
