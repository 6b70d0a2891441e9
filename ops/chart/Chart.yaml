apiVersion: v2
name: althing
description: A cluster of Althing's etcd-compatible server
version: 0.1.0
kubeVersion: ">=1.27.0-0"
