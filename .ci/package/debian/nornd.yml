# Configuration of this member. The keys are the flags of nornd without the leading dashes: see `man nornd`.
name: default
data-dir: /var/lib/norn/default.etcd
listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379
