apiVersion: v2
name: norn
description: A strongly consistent key-value store that is compatible with etcd
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, raft, key-value]
