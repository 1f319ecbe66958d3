# /etc/norn/nornd.yml for the hosts n1, n2 and n3. It is the same on all of them.
data-dir: /var/lib/norn/data
# Empty members never start a cluster by themselves. `nornctl init` creates it, once.
initial-cluster-state: join
initial-cluster: n1=https://n1:2380,n2=https://n2:2380,n3=https://n3:2380
initial-cluster-token: norn-1
listen-client-urls: https://0.0.0.0:2379
listen-metrics-urls: http://127.0.0.1:2381
auto-compaction-retention: 1h
# Two independent verifiers must accept each certificate.
strict-cert-verification: true

# The user norn must be able to read these files.
# The certificates are the host's own, and must be valid for its name.
initial-root-password-file: /etc/norn/root-password
client-transport-security:
  cert-file: /etc/norn/tls/server.pem
  key-file: /etc/norn/tls/server.key
peer-transport-security:
  cert-file: /etc/norn/tls/peer.pem
  key-file: /etc/norn/tls/peer.key
  trusted-ca-file: /etc/norn/tls/peer-ca.pem
  client-cert-auth: true
