apiVersion: v2
name: raftkv
description: A replicated key/value store that speaks the protocols of Redis and etcd
type: application
version: 0.12.0
appVersion: 0.12.0
