# Removes defaults as the chart's README says, for .ci/helm/render. Nothing is generated with these values, so two renders are equal.
image: {repository: norn}
auth: {enabled: false}
tls: {client: {enabled: false}, peer: {enabled: false}}
networkPolicy: {enabled: false}
persistence: {enabled: false}

flags: {auto-compaction-mode: "", auto-compaction-retention: ""}
podSecurityContext: {runAsUser: "", runAsGroup: "", fsGroup: "", seccompProfile: {type: ""}}
securityContext: {readOnlyRootFilesystem: ""}
resources: {limits: {memory: ""}}
backup:
  target: s3://bucket
  flags: {retention: ""}
  resources: {requests: {cpu: ""}}
