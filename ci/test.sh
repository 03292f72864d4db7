#!/usr/bin/env bash
# Tests the core, the engine and every recipe on the memory backend, plus the backend contract and
# the mutex on real etcd and ZooKeeper servers. Missing or outdated programs are installed first,
# either with apt or, without root, into the target directory. See ci/install.sh.
#
#     ci/test.sh            all steps
#     ci/test.sh STEP...    only these steps
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/packages.sh
. ci/lib/steps.sh
choose "$@"

ci/install.sh test
. ci/lib/installed.sh

mapfile -t programs < <(test_binaries_in "${essential_folders[@]}")
readonly on_servers=(conformance_zookeeper conformance_etcd)

echo 'Building the tests. The first build takes some minutes.'
cargo test "${essentials[@]}" --no-run --lib "${programs[@]/#/--test=}" "${on_servers[@]/#/--test=}"

echo "Running the tests, after $SECONDS s. The logs are in $logs."
# Each of these programs keeps all cores busy.
for program in "${on_servers[@]}"; do
    step "$program" cargo test "${essentials[@]}" --test "$program" -- "${essential_suites[@]}"
done
for program in "${programs[@]}"; do
    concurrent step "$program" cargo test "${essentials[@]}" --test "$program"
done
concurrent step unit cargo test "${essentials[@]}" --no-fail-fast --lib

finish
