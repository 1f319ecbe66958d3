# A continuous backup of the store of a kubeadm cluster. Change the image and the bucket, and create two secrets in kube-system:
#   nornbackup-s3    AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
#   nornbackup-key   backup.key. Keep a copy outside the cluster: this secret is part of what is backed up.
# One instance runs on each control plane node. One of them writes, and the others stand by.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: nornbackup, namespace: kube-system}
spec:
  selector: {matchLabels: {app: nornbackup}}
  template:
    metadata: {labels: {app: nornbackup}}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      nodeSelector: {node-role.kubernetes.io/control-plane: ""}
      tolerations: [{operator: Exists, effect: NoSchedule}]
      containers:
      - name: follow
        image: registry.example.com/norn/etcd:3.7.5-norn.0.6.0
        command:
        - nornbackup
        - follow
        - s3://my-bucket/my-cluster
        - --endpoints=https://127.0.0.1:2379
        - --cacert=/pki/ca.crt
        - --cert=/pki/healthcheck-client.crt
        - --key=/pki/healthcheck-client.key
        - --encryption-key-file=/key/backup.key
        - --retention=7d
        - --listen-metrics=0.0.0.0:2391
        envFrom: [{secretRef: {name: nornbackup-s3}}]
        ports: [{name: metrics, containerPort: 2391}]
        resources: {requests: {cpu: 100m, memory: 256Mi}}
        # kubeadm's keys are owned by root.
        securityContext: {runAsUser: 0, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts:
        # Not the whole directory, which has the CA's key.
        - {name: pki, mountPath: /pki/ca.crt, subPath: ca.crt, readOnly: true}
        - {name: pki, mountPath: /pki/healthcheck-client.crt, subPath: healthcheck-client.crt, readOnly: true}
        - {name: pki, mountPath: /pki/healthcheck-client.key, subPath: healthcheck-client.key, readOnly: true}
        - {name: key, mountPath: /key, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - {name: pki, hostPath: {path: /etc/kubernetes/pki/etcd}}
      - {name: key, secret: {secretName: nornbackup-key}}
      # Snapshots pass through it, so it needs space for the database.
      - {name: tmp, emptyDir: {}}
