#!/usr/bin/env bash
# Builds the Go peer of the interoperability tests if necessary, and prints its path. The peer uses
# etcd's own client, in the version from tests/peers/go/go.mod.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
program=${CARGO_TARGET_DIR:-$root/target}/peers/go-peer
go=${LEASEHOLD_GO_BIN:-go}

fail() {
    echo "ci/go-peer.sh: $*" >&2
    exit 1
}

command -v "$go" >/dev/null || fail "no $go (Debian package golang-go, or LEASEHOLD_GO_BIN)"

mkdir -p "${program%/*}"
# Concurrent tests share a single build.
exec 9>"$program.lock"
flock 9
cd "$root/tests/peers/go"
# Needs no C compiler, and uses the client pinned in go.sum.
CGO_ENABLED=0 "$go" build -mod=readonly -trimpath -o "$program" . >&2 ||
    fail "cannot build the client go.etcd.io/etcd/client/v3 from the module proxy"
printf '%s\n' "$program"
