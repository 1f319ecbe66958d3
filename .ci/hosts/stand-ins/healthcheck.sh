#!/bin/sh
# Stands in for the health check of Bitnami's image.
exec etcdctl --user "root:$ETCD_ROOT_PASSWORD" endpoint health
