# Takes over the release `store` of Bitnami's etcd chart, with that chart's defaults and three replicas. See docs/deploying/bitnami.md.

# The name and the selector of the StatefulSet, and the size of its claims. None of them can change.
fullnameOverride: store-etcd
selectorOverride:
  app.kubernetes.io/name: etcd
  app.kubernetes.io/instance: store
  app.kubernetes.io/component: etcd
persistence: {size: 8Gi, storageClass: ""}
replicas: 3
initialClusterState: join

flags:
  # Keeps the way back open. Use the minor version of your etcd.
  max-cluster-version: "3.5"
  auth-token: jwt,priv-key=/etc/norn/jwt/jwt-token.pem,sign-method=RS256,ttl=10m
  # As in Bitnami's chart, no history is compacted. Without these lines, Norn's keeps an hour.
  auto-compaction-mode: ""
  auto-compaction-retention: ""
extraVolumes:
  - {name: jwt, secret: {secretName: store-etcd-jwt-token}}
extraVolumeMounts:
  - {name: jwt, mountPath: /etc/norn/jwt, readOnly: true}

auth: {existingSecret: store-etcd, existingSecretKey: etcd-root-password}
tls:
  client: {enabled: false}
  peer: {enabled: false}
# Bitnami's policy admits every client.
networkPolicy:
  clients: [{namespaceSelector: {}}, {ipBlock: {cidr: 0.0.0.0/0}}, {ipBlock: {cidr: "::/0"}}]
podSecurityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}
