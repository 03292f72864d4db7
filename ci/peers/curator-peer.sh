#!/usr/bin/env bash
# `ci/peers/curator-peer.sh [SOURCE]` compiles a Curator program if necessary and prints its class
# path. SOURCE defaults to the test peer. If there is a pom.xml next to it, that selects a Curator
# release from Maven; otherwise, Debian's release is used.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source=$root/${1:-crates/leasehold-zookeeper/tests/zookeeper_backend/interop/curator/CuratorPeer.java}
pom=${source%/*}/pom.xml
classes=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/peers/$(basename "$source" .java)")
javac=${LEASEHOLD_JAVAC_BIN:-javac}
# Each Debian jar lists its own dependencies.
debian=/usr/share/java/curator-recipes.jar:/usr/share/java/slf4j-simple.jar

fail() {
    echo "ci/peers/curator-peer.sh: $*" >&2
    exit 1
}

command -v "$javac" >/dev/null || fail "no $javac (install JDK 25, or set LEASEHOLD_JAVAC_BIN and LEASEHOLD_JAVA_BIN)"
wanted=$("$javac" -version 2>&1 && echo "${LEASEHOLD_CURATOR_CLASSPATH:-}" && cat "${source%/*}"/*)

mkdir -p "$classes"
# Concurrent tests share a single compilation.
exec 9>"$classes.lock"
flock 9
if [ "$(cat "$classes/made-of" 2>/dev/null)" != "$wanted" ]; then
    if [ -n "${LEASEHOLD_CURATOR_CLASSPATH:-}" ]; then
        echo "$LEASEHOLD_CURATOR_CLASSPATH" >"$classes/jars"
    elif [ -e "$pom" ]; then
        mvn --batch-mode --quiet --file "$pom" validate dependency:build-classpath -Dmdep.outputFile="$classes/jars" >&2 ||
            fail "cannot download the jars of $pom (this needs Maven 3.10)"
    else
        [ -e "${debian%%:*}" ] ||
            fail "no ${debian%%:*} (Debian package libcurator-recipes-java, or LEASEHOLD_CURATOR_CLASSPATH)"
        echo "$debian" >"$classes/jars"
    fi
    lints=("-Xlint:all,-path,-processing" -Werror)
    [ ! -e "$pom" ] || lints=("-Xlint:all,-path,-processing,-classfile")
    "$javac" --release 25 "${lints[@]}" -cp "$(cat "$classes/jars")" -d "$classes" "$source" >&2 ||
        fail "$source does not compile"
    printf '%s\n' "$wanted" >"$classes/made-of"
fi
printf '%s:%s\n' "$classes" "$(cat "$classes/jars")"
