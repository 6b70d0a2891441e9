#!/bin/bash
# A new backup displaces an old one only after it has passed its check.
set -euo pipefail

prune() {
    printf '%s\n' "$FOLDER"/????????T??????.???Z.db | head --lines "-$KEEP" | xargs -r rm
}

cd /mnt/backup
mkdir -p "$FOLDER"
file=$FOLDER/$(date --utc +%Y%m%dT%H%M%S.%3NZ).db
rm -f "$FOLDER"/*.unchecked*
# A lower `keep` must make room on a full volume.
prune
etcdctl snapshot save "$file.unchecked"
etcdutl snapshot status "$file.unchecked"
mv "$file.unchecked" "$file"
sync "$FOLDER"
prune
echo "Saved $file"
