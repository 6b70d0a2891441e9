#!/bin/bash
# Usage: record.sh COMMIT BUILD_FOLDER
#
# Builds a release, lets it store unfinished work, and saves that in ../COMMIT. It needs the servers
# that `cargo xtask test` installs. PYTHON names a Python with Django that the release supports.
set -euo pipefail
commit=$1 build=$(realpath -m "$2")
recorder=$(dirname "$(realpath "$0")")
root=$(git -C "$recorder" rev-parse --show-toplevel)
python=${PYTHON:-python3}

if [ ! -e "$build/Cargo.toml" ]; then
  mkdir -p "$build"
  git -C "$root" archive "$commit" | tar -xm -C "$build"
fi

# The first release has no queues and no Python package, and three have no replicated machines.
servers=postgres,mariadb,redis,zookeeper
packages=(--package althing-cli)
install -pD "$recorder/decide.rs" "$build/crates/cli/src/bin/decide.rs"
if [ -d "$build/crates/python" ]; then
  servers+=,nats,rabbitmq,kafka
  packages+=(--package althing-python --features althing-cli/kafka)
fi
if [ -d "$build/crates/replication" ]; then
  install -pD "$recorder/counter.rs" "$build/crates/node/src/bin/counter.rs"
  packages+=(--package althing-node)
fi
(cd "$build" && PYO3_BUILD_EXTENSION_MODULE=1 cargo build --locked --target-dir target "${packages[@]}")

# A stored traceback names the modules, so they get a neutral folder.
modules=$(mktemp -d)
trap 'rm -r "$modules"' EXIT
cp "$recorder"/*.py "$modules"
if [ -d "$build/crates/python" ]; then
  cp -r "$build/crates/python/python/althing" "$modules"
  ln -sf "$build/target/debug/lib_althing.so" "$modules/althing/_althing.abi3.so"
fi

folder=$recorder/../$commit
rm -rf "$folder" && mkdir "$folder"
cd "$root"
cargo run --features althing-conformance/servers --example record -- "$folder" "$servers" \
  env "PATH=$build/target/debug:$PATH" "PYTHONPATH=$modules" \
  "$python" -B "$modules/store.py" "$commit" "$folder"
