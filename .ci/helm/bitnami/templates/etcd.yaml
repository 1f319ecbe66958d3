{{- if not .Values.disabled }}
{{- $name := printf "%s-etcd" .Release.Name }}
{{- $domain := printf "%s-headless.%s.svc.cluster.local" $name .Release.Namespace }}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "etcd" | toJson }}
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}, labels: {{ $labels }}}
stringData: {etcd-root-password: {{ randAlphaNum 10 | quote }}}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}-jwt-token, labels: {{ $labels }}}
stringData: {jwt-token.pem: {{ genPrivateKey "rsa" | quote }}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}, labels: {{ $labels }}}
{{- range $suffix := list "" "-headless" }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}{{ $suffix }}, labels: {{ $labels }}}
spec:
  {{- if $suffix }}
  clusterIP: None
  publishNotReadyAddresses: true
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
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      securityContext: {fsGroup: 1001}
      containers:
        - name: etcd
          image: localhost/pause:1
          command: [etcd]
          securityContext:
            {runAsUser: 1001, runAsGroup: 1001, runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]},
              seccompProfile: {type: RuntimeDefault}}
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
