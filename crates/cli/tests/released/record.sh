#!/bin/bash
# Usage: record.sh ALTHING FOLDER SQLITE_FILE POSTGRES_PORT MARIADB_PORT REDIS_PORT
# Lets a released program store unfinished work on empty local servers, and dumps them into FOLDER.
set -euo pipefail
althing=$1 folder=$2 file=$3
postgres=postgres://postgres@127.0.0.1:$4/postgres
mariadb=(--host=127.0.0.1 "--port=$5" --user=root app)
sqlite() { python3 -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.stdin.read())' "$file"; }

store() {
  export ALTHING_ENGINE=$1
  send() { "$althing" queue send mail "$@"; }
  send done --id done && "$althing" queue receive mail
  send dead --id dead && "$althing" queue run mail --wait 1s -- sh -c 'exit 65'
  send held --order-key k && send second --order-key k --header kind=old && send delayed --delay 1s
  "$althing" queue run mail --lease 1s -- sh -c 'kill -9 $PPID' || true
  # One task is done, one has failed, one was held in a crash, and one is open.
  task='case $ALTHING_ATTEMPT{}$FIXED in 1b) exit 1;; 1c) kill -9 $PPID;; esac; echo {}'
  (cd / && "$althing" run old --detach --lease 1s -- "$task" ::: a b c "d e")
  "$althing" work --slots 1 || true
  [ -z "${2:-}" ] || "$althing" outbox init --from "$1"
  [ -z "${2:-}" ] || "${@:2}" <<<"INSERT INTO althing_outbox (queue, body, order_key)
    VALUES ('orders', 'first', 'k'), ('orders', 'second', 'k');"
}

store "sqlite:$file" sqlite
store "$postgres" psql --quiet "$postgres"
store "mysql://root@127.0.0.1:$5/app" mariadb "${mariadb[@]}"
store "redis://127.0.0.1:$6"

mkdir -p "$folder"
dump='import sqlite3, sys; print("\n".join(sqlite3.connect(sys.argv[1]).iterdump()))'
python3 -c "$dump" "$file" | gzip -9n > "$folder/sqlite.sql.gz"
pg_dump --no-owner "$postgres" | grep -Ev '^\\(un)?restrict' | gzip -9n > "$folder/postgres.sql.gz"
mariadb-dump --routines --hex-blob --skip-comments "${mariadb[@]}" | gzip -9n > "$folder/mariadb.sql.gz"
redis-cli -p "$6" --rdb "$folder/redis.rdb" && gzip -9nf "$folder/redis.rdb"
