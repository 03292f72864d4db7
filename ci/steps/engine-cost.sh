#!/usr/bin/env bash
# Uses valgrind and the memory backend to count the engine's instructions, allocations and allocated
# bytes per round of each scenario. Fails if a count differs from tests/tools/micro/README.md. If a
# cost goes up, fix or explain it. If it goes down, update the table so that it stays down.
#
#     ci/steps/engine-cost.sh [--write]     --write updates the table
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly table=tests/tools/micro/README.md
readonly scenarios='mutex try busy handoff cohort cohort-handoff tokio-mutex tokio-handoff'
readonly program=${CARGO_TARGET_DIR:-target}/release/leasehold-micro
# Subtracting a short run from a long run removes the cost of startup and shutdown.
readonly few=500 many=1500
# The allowed difference in percent. Hash tables have random seeds and are sometimes rebuilt (up to
# 5% in `busy`), and compilers generate different code.
readonly tolerance=10

# instructions SCENARIO ROUNDS
instructions() {
    valgrind --tool=callgrind --callgrind-out-file=/dev/null "$program" "$@" 2>&1 |
        sed -n 's/^.* Collected : \([0-9]*\)$/\1/p'
}

# allocations SCENARIO ROUNDS: prints the number of allocations and their total size in bytes.
allocations() {
    valgrind --tool=memcheck --leak-check=no --undef-value-errors=no "$program" "$@" 2>&1 |
        sed -n 's/^.* total heap usage: \([0-9,]*\) allocs, .* frees, \([0-9,]*\) bytes allocated$/\1 \2/p' | tr -d ,
}

# per_round FEW MANY: prints the cost per round.
per_round() {
    echo $((($2 - $1 + (many - few) / 2) / (many - few)))
}

# row SCENARIO: prints the scenario's table row.
row() {
    local first last allocations_few bytes_few allocations_many bytes_many
    first=$(instructions "$1" "$few")
    last=$(instructions "$1" "$many")
    read -r allocations_few bytes_few < <(allocations "$1" "$few")
    read -r allocations_many bytes_many < <(allocations "$1" "$many")
    # shellcheck disable=SC2016 # not an expression
    printf '| `%s` | %d | %d | %d |\n' "$1" "$(per_round "$first" "$last")" \
        "$(per_round "$allocations_few" "$allocations_many")" "$(per_round "$bytes_few" "$bytes_many")"
}

# agree ROW ROW: succeeds if the rows match within the tolerance.
agree() {
    local one other index difference
    read -ra one <<<"${1//|/ }"
    read -ra other <<<"${2//|/ }"
    [ ${#one[@]} -eq ${#other[@]} ] || return 1
    for index in 1 2 3; do
        difference=$((one[index] - other[index]))
        [ $((${difference#-} * 100)) -le $((other[index] * tolerance)) ] || return 1
    done
}

case ${1:-} in
    '' | --write) ;;
    # Internal.
    --row)
        row "$2"
        exit
        ;;
    *)
        echo "usage: ci/steps/engine-cost.sh [--write]" >&2
        exit 2
        ;;
esac

cargo build --quiet --locked --release --package leasehold-micro

# The counts do not depend on the machine's load.
rows=$(xargs -P "$(nproc)" -n 1 "${BASH_SOURCE[0]}" --row <<<"$scenarios")

status=0
for scenario in $scenarios; do
    # shellcheck disable=SC2016 # not an expression
    counted=$(grep -F "| \`$scenario\` |" <<<"$rows")
    echo "$counted"
    # shellcheck disable=SC2016 # not an expression
    written=$(grep -F "| \`$scenario\` |" "$table")
    if [ "${1:-}" = --write ]; then
        sed -i "s/^| \`$scenario\` |.*$/$counted/" "$table"
    elif ! agree "$counted" "$written"; then
        printf '  but in %s:\n%s\n' "$table" "$written" >&2
        status=1
    fi
done
[ "$status" -eq 0 ] || echo "if the change is intended, run: ci/steps/engine-cost.sh --write" >&2
exit "$status"
