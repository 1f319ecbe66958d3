# README.md lists these values, and the manual's page is docs/deploying/helm.md.

global:
  # Replaces the registry in image.repository, or precedes a repository without one.
  imageRegistry: ""

image:
  # Required. Build the image from deploy/Containerfile.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # sha256:..., which is used instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Raise it to add members. Before you lower it, remove the members, and set allowScaleDown.
replicas: 3
allowScaleDown: false
# Allows a change that the chart would refuse as unsafe, in one revision only: the last in `helm history`, plus one.
skipChecksInRevision: 0

# What the members do if all their volumes are empty. `auto` starts a new cluster, and `join` waits for `nornctl init` or a restore. By default they
# wait, and `helm install` runs `nornctl init` once, in a job. A change restarts no pod.
initialClusterState: ""

# Replaces `norn` in the derived name and in the label app.kubernetes.io/name. It cannot change.
nameOverride: ""
# The name of the StatefulSet, and the prefix of all other names. It cannot change. The default is derived from the release's name.
fullnameOverride: ""
# The selector of a StatefulSet that this chart takes over. See docs/deploying/bitnami.md.
selectorOverride: {}
clusterDomain: cluster.local
# For all objects and pods.
commonLabels: {}

# The members' account. Its token is never mounted.
serviceAccount:
  create: false
  # The default is the StatefulSet's name with `create`, and `default` without.
  name: ""
  annotations: {}

auth:
  # `false` does not disable authentication in a cluster that has it: run `nornctl auth disable` afterwards.
  enabled: true
  # A secret with root's password. Without one, the chart generates it.
  existingSecret: ""
  existingSecretKey: password

# An existing secret has tls.crt, tls.key and ca.crt. Without one, cert-manager or else the chart issues the certificate. Clients and peers
# have separate CAs.
tls:
  client:
    enabled: true
    existingSecret: ""
    # Accepts only clients with a certificate of the CA in ca.crt.
    requireCertificate: false
    # More names for the issued certificate, such as that of a load balancer.
    extraDnsNames: []
    extraIpAddresses: []
  # `enabled`, `selfSigned` and the CA cannot change while the cluster exists.
  peer:
    enabled: true
    existingSecret: ""
    # Each member signs its own certificate, and none is verified. Only for a cluster that has run like this before.
    selfSigned: false
  certManager:
    enabled: false
    # Your own issuer of the certificate for clients, such as {kind: ClusterIssuer, name: company}. It must provide ca.crt. The peers keep
    # a CA of their own.
    issuerRef: {}

# The manual has a procedure to change the size. The others cannot change.
persistence:
  # `false` keeps the data in the pods, for tests.
  enabled: true
  # The default is the cluster's default class.
  storageClass: ""
  size: 8Gi

# A quarter of the memory limit is the budget for clients. See docs/deploying/sizing.md. An empty string omits an entry.
resources:
  requests: {cpu: 100m, memory: 512Mi}
  limits: {memory: 2Gi}

# Flags of nornd, without the dashes. An empty string omits one. A new release with generated certificates also gets
# strict-cert-verification, unless it is listed here.
flags:
  auto-compaction-mode: periodic
  auto-compaction-retention: 1h
# For files that those flags name.
extraVolumes: []
extraVolumeMounts: []
# Environment variables of the members, as in a container's `env`.
extraEnv: []

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  enabled: true
  # Who may connect to the client port, as NetworkPolicyPeers. The default is the pods of the release's namespace.
  clients:
    - podSelector: {}
  # Who may connect to the metrics ports.
  metrics:
    - namespaceSelector: {}

backup:
  # s3://BUCKET/PREFIX, or /backup with an existingClaim. Empty: no backup.
  target: ""
  existingClaim: ""
  # A secret with variables such as AWS_ACCESS_KEY_ID.
  environmentSecret: ""
  # A secret with backup.key, which encrypts the backup. Keep a copy outside this cluster.
  keySecret: ""
  # Flags of `nornbackup follow`, without the dashes.
  flags:
    retention: 7d
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # An account of its own, such as one with a role for the bucket. The default is the members' account.
  serviceAccount:
    create: false
    name: ""
    annotations: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

monitoring:
  # Objects for the Prometheus Operator. The rules cover all releases, so enable them in only one.
  podMonitor: false
  rules: false
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
  labels: {}

podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# The chart adds its preference for different nodes and zones.
affinity: {}
# These replace the preference for different zones. The members still prefer different nodes.
topologySpreadConstraints: []

# Where the platform assigns the IDs, as OpenShift does, set runAsUser, runAsGroup and fsGroup to "". An empty string omits an entry.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 100
  runAsGroup: 101
  fsGroup: 101
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
