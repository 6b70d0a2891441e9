#!/bin/sh
# Usage: lay_out.sh FOLDER
# Arranges a stopped node as 53f0baca leaves it after `serve` or an import: beside `member`.
set -eu
cd "$1"
if [ -e member/althing/replaced ]; then
  read -r index checksum < member/althing/replaced-log || true
  echo "{\"index\": ${index:-0}, \"checksum\": ${checksum:-0}}" > etcd-position.json
  rm member/althing/replaced member/althing/replaced-log
fi
mv member/althing/* .
rm -r member
if [ -e set-aside ]; then
  mv set-aside/import-*/member .
  rm -r set-aside
fi
