#!/usr/bin/env bash
# Runs a command with temporary etcd, PostgreSQL, Redis and ZooKeeper servers on free ports:
#
#     ci/with-servers.sh [--tmpfs|--disk] [--SERVICE]... COMMAND [ARGUMENT...]
#
# The command gets LEASEHOLD_ETCD_URL, LEASEHOLD_POSTGRES_URL, LEASEHOLD_REDIS_URL,
# LEASEHOLD_ZOOKEEPER_URL, and a new file in LEASEHOLD_SQLITE_URL. Options such as --etcd select a
# subset. The script returns the command's exit status.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
pushd "$root" >/dev/null
. ci/lib/installed.sh
popd >/dev/null

built=$(
    cd "$root"
    . ci/lib/packages.sh
    # Reuse the ci/test.sh build. The test is only there to keep dev-dependency features enabled.
    cargo build "${essentials[@]}" --package leasehold-fixtures --bin leasehold-with-servers --test conformance_memory &&
        realpath "${CARGO_TARGET_DIR:-target}/debug"
)
exec "$built/leasehold-with-servers" "$@"
