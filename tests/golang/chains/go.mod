// The releases of etcd 3.7 are built with Go 1.26, so that version's verdicts count. Go 1.27 accepts other certificates.
module norn/chains

go 1.26.0
