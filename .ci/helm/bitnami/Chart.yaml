# Stands in for Bitnami's etcd chart, whose image is gone: real etcd, with that chart's objects, names, labels, user, paths and defaults.
apiVersion: v2
name: etcd
version: 1.0.0
