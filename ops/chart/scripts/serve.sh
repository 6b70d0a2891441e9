#!/bin/bash
set -eu -o allexport
ETCD_QUOTA_BACKEND_BYTES=$((QUOTA_BYTES ? QUOTA_BYTES : MEMORY_BYTES / 4))
# Only a joining member needs the list, so a change of `replicas` restarts no pod.
if [[ -e /tmp/peers ]]; then
    source /tmp/peers
fi
exec etcd
