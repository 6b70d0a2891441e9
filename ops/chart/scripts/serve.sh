#!/bin/bash
set -eu -o allexport
ETCD_QUOTA_BACKEND_BYTES=$((QUOTA_BYTES ? QUOTA_BYTES : MEMORY_BYTES / 4))
# Only a joining member needs the list, so a change of `replicas` restarts no pod.
if [[ -e /tmp/peers ]]; then
    source /tmp/peers
fi
# An operator asks for this once, on the volume of the survivor.
request=${ETCD_DATA_DIR%/*}/force-new-cluster
if [[ -e $request ]]; then
    rm -f "$request" "$ETCD_DATA_DIR/member/althing/forced"
    ETCD_FORCE_NEW_CLUSTER=true
fi
exec etcd
