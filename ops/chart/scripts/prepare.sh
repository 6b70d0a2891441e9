#!/bin/bash
# Prepares an empty volume. Pod 0 creates the cluster once, and every other start is a join.
# Empty volumes cannot tell a first start from a loss, so a ConfigMap records the creation.
set -euo pipefail
trap 'exit 143' TERM
draft=$ETCD_DATA_DIR.draft
peer=$ETCD_INITIAL_ADVERTISE_PEER_URLS
recorded='"immutable": *true'

call_origin() {
    curl --silent --show-error --fail --max-time 30 --cacert /mnt/account/ca.crt \
        --header @- "$@" "$ORIGIN_URL" <<<"Authorization: Bearer $(</mnt/account/token)"
}

record() {
    call_origin --request PATCH --header 'Content-Type: application/merge-patch+json' \
        --data "{\"immutable\": true, \"data\": {$1}}"
}

# Writes a deleted record again. A member must start even if the Kubernetes API is down.
confirm_origin() {
    origin=$(call_origin --max-time 5) || return 0
    if ! [[ $origin =~ $recorded ]]; then
        record '"restored": "", "foundRunning": "true"' >/dev/null || true
    fi
    if [[ $RESTORE_FILE ]] && ! [[ $origin =~ \"restored\":\ *\""$RESTORE_FILE"\" ]]; then
        echo "This cluster exists, and a restore replaces no data. Restore into a new release."
        exit 1
    fi
}

# The draft listens only on loopback, so no client sees it without its password.
write_draft() (
    rm -rf "$draft"
    if [[ $RESTORE_FILE ]]; then
        # The higher revision makes the watchers of the old cluster read their keys again.
        etcdutl snapshot restore "/mnt/restore/$RESTORE_FILE" --data-dir "$draft" \
            --name "$ETCD_NAME" --initial-advertise-peer-urls "$peer" \
            --initial-cluster "$ETCD_NAME=$peer" \
            --initial-cluster-token "$ETCD_INITIAL_CLUSTER_TOKEN" \
            --bump-revision 1000000000 --mark-compacted
    fi
    unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY
    export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379
    etcd --data-dir "$draft" --initial-cluster-state new --quota-backend-bytes=-1 \
        --listen-client-urls $ETCDCTL_ENDPOINTS --listen-peer-urls "${peer%%:*}://127.0.0.1:2380" &
    until curl --silent --fail --max-time 30 --output /dev/null $ETCDCTL_ENDPOINTS/readyz; do
        kill -0 $!
        sleep 0.2
    done
    if [[ -v ETCDCTL_PASSWORD ]]; then
        status=$(etcdctl auth status)
        if [[ $status != *"Status: true"* ]]; then
            # A backup can have the user although authentication is off.
            etcdctl user get root &>/dev/null ||
                althing server user add root --new-password-file - <<<"$ETCDCTL_PASSWORD"
            althing server user grant-role root root
            althing server auth enable
        fi
    fi
    # This fails if a backup needs another password, without which no member could join.
    etcdctl user list >/dev/null
    kill $!
    wait $!
)

# A running member proves that the cluster exists, even if its record is deleted.
# A timeout has another exit code, and proves nothing.
no_member_runs() {
    timeout 10 bash -c ": </dev/tcp/$PEERS/2380" 2>/dev/null
    [[ $? == 1 ]]
}

create_once() {
    origin=$(call_origin)
    if ! [[ $origin =~ $recorded ]] && no_member_runs; then
        write_draft
        origin=$(record "\"restored\": \"$RESTORE_FILE\"")
    fi
    # The draft is complete before it is recorded, so a crash between the steps is harmless.
    if [[ $origin =~ $recorded && $origin != *foundRunning* && -d $draft ]]; then
        mv --no-target-directory "$draft" "$ETCD_DATA_DIR"
        sync "${ETCD_DATA_DIR%/*}"
        echo "Created the cluster."
        exit
    fi
}

join() {
    members=$(etcdctl member list) || return
    # A member that has forgotten its votes must not return under its old ID.
    old=$(grep -F ", $peer, " <<<"$members" | cut -d, -f1)
    if [[ $old ]]; then
        etcdctl member remove "$old" || return
    fi
    etcdctl member add "$ETCD_NAME" --peer-urls "$peer" | grep ^ETCD_INITIAL_CLUSTER= >/tmp/peers
}

if [[ -e $ETCD_DATA_DIR/member/althing/identity ]]; then
    confirm_origin
    echo "This volume has data, so nothing is created or restored."
    exit
fi

if [[ -d $ETCD_DATA_DIR/member/snap ]]; then
    echo "This volume has data of etcd. Restore its backup into a release with another name."
    exit 1
fi

while true; do
    if [[ $ETCD_NAME == *-0 ]]; then
        create_once
    fi
    if join 2>/tmp/refusal; then
        confirm_origin
        exit
    fi
    cat /tmp/refusal
    if grep --quiet 'authentication failed' /tmp/refusal; then
        echo "rootPasswordSecret does not have the password of root. Change one to match the other."
        exit 1
    fi
    echo "Waiting for a quorum to join. If most volumes are lost, recover from a remaining pod, or" \
        "restore a backup. If all are deleted, delete the ConfigMap ${ORIGIN_URL##*/} too, and" \
        "install again."
    sleep 1
done
