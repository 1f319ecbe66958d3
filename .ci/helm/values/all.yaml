# Sets every value of the chart, for .ci/helm/render. Nothing is generated with these values, so two renders are equal.
enabled: true
global: {imageRegistry: mirror.example.com}
image: {repository: registry.example.com/norn, tag: 20260101, digest: "sha256:0123456789abcdef0123456789abcdef", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
nameOverride: store
fullnameOverride: locks
selectorOverride: {app: locks}
commonLabels: {team: a}
clusterDomain: example.internal

replicas: 5
allowScaleDown: true
initialClusterState: join
skipChecksInRevision: 1
flags: {quota-backend-bytes: 4000000000, strict-cert-verification: false, auto-compaction-mode: "", auto-compaction-retention: ""}
extraEnv: [{name: ETCD_LOG_LEVEL, value: warn}]
extraVolumes: [{name: audit, emptyDir: {}}]
extraVolumeMounts: [{name: audit, mountPath: /audit}]
persistence: {enabled: true, size: 16Gi, storageClass: fast}
resources: {requests: {cpu: 2}, limits: {memory: 8Gi}}
serviceAccount: {create: true, name: members, annotations: {role: member}}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack, labelSelector: {matchLabels: {app: locks}}}]
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: room, labelSelector: {}}}]
topologySpreadConstraints: [{topologyKey: row, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: locks}}}]

podLabels: {tier: ""}
podAnnotations: {note: member}
priorityClassName: high
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
podSecurityContext: {runAsUser: 1000680000}
securityContext: {readOnlyRootFilesystem: false}

auth: {enabled: true, existingSecret: root, existingSecretKey: secret}
tls:
  client: {enabled: true, existingSecret: "", requireCertificate: true, extraDnsNames: [locks.example.com], extraIpAddresses: [192.0.2.7]}
  peer: {enabled: true, existingSecret: peers, selfSigned: true}
  certManager: {enabled: true, issuerRef: {name: company, kind: ClusterIssuer, group: cert-manager.io}}
networkPolicy:
  enabled: true
  clients: [{namespaceSelector: {}}]
  metrics: [{podSelector: {}}]
service: {type: LoadBalancer, annotations: {scheme: internal}}

backup:
  target: /backup
  existingClaim: backups
  environmentSecret: environment
  keySecret: key
  flags: {retention: "", snapshot-interval: 1h}
  serviceAccount: {create: true, name: backup, annotations: {role: backup}}
  resources: {limits: {memory: 1Gi}}
  podAnnotations: {note: backup}
  extraEnv: [{name: AWS_REGION, value: north}]
  extraVolumes: [{name: token, emptyDir: {}}]
  extraVolumeMounts: [{name: token, mountPath: /token}]
monitoring: {podMonitor: true, rules: true, dashboard: true, labels: {release: prometheus}}
