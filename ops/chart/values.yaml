# Required: an image that is built from ops/Dockerfile, with its tag.
image: ""
imagePullSecrets: []

replicas: 3
# Set this to a lower `replicas` to confirm that the other members are removed.
shrinkTo: 0
# An upgrade restarts no pod. One that you delete gets the new settings.
holdPods: false

resources:
  requests: { cpu: 100m, memory: 2Gi }
  limits: { memory: 2Gi }
# 0 is a quarter of the memory limit. The log and the snapshots need memory too.
quotaBytes: 0
# The history to keep: a duration for `periodic`, or a count for `revision`.
compaction: { mode: periodic, retention: 1h }
# More variables for the server, such as ETCD_ELECTION_TIMEOUT.
env: {}

# For new claims; docs/guides/server/containers.md shows a change. An empty class is the default.
storage: { size: 8Gi, class: "" }
# Fixed at the installation.
clusterDomain: cluster.local

# Each Secret has tls.crt, tls.key and ca.crt. Its certificate must allow both server and client
# authentication.
tls:
  # For RELEASE.NAMESPACE.svc.cluster.local and *.RELEASE-peers.NAMESPACE.svc.cluster.local.
  serverSecret: ""
  # Clients need a certificate from the CA in serverSecret.
  requireClientCertificates: false
  # For *.RELEASE-peers.NAMESPACE.svc.cluster.local. It cannot be turned on or off later.
  peerSecret: ""
# A Secret with the key `password`, without a line break. It cannot be turned on or off later.
rootPasswordSecret: ""

backup:
  # An existing PersistentVolumeClaim. Without it, there are no backups. It needs room for
  # `keep` + 1 copies of the store.
  claim: ""
  schedule: "17 * * * *"
  # The number of files to keep.
  keep: 48

# A new cluster starts from this file of `etcdctl snapshot save`. Every pod mounts the claim.
restore: { claim: "", file: "" }

# The user of the image. Set these to null where the platform assigns users.
podSecurityContext: { runAsUser: 999, runAsGroup: 999, fsGroup: 999 }
podAnnotations: {}
nodeSelector: {}
tolerations: []
# By default, the members prefer different machines.
affinity: {}
