#!/bin/bash
# Old backups are deleted only after the new one has passed its check.
set -euo pipefail
cd /mnt/backup
mkdir -p "$FOLDER"
file=$FOLDER/$(date --utc +%Y%m%dT%H%M%S.%3NZ).db
rm -f "$FOLDER"/*.unchecked*
etcdctl snapshot save "$file.unchecked"
etcdutl snapshot status "$file.unchecked"
mv "$file.unchecked" "$file"
sync "$FOLDER"
printf '%s\n' "$FOLDER"/????????T??????.???Z.db | head --lines "-$KEEP" | xargs -r rm
echo "Saved $file"
