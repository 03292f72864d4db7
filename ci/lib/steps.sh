#!/usr/bin/env bash
# Runs named steps; sourced by ci/verify.sh and ci/nightly.sh. Each step has its own log, and prints
# a line with its time and counts. A failed step does not stop the run. The summary lists the
# failures with the commands that repeat them.

# All gate and nightly builds select the same packages and features, so cargo builds nothing twice.
# shellcheck disable=SC2034 # for the scripts that source this
readonly workspace=(--locked --workspace --all-features)

logs=$PWD/target/logs/$(basename "$0" .sh)
results=$(mktemp -d)
readonly logs results
trap 'rm -rf "$results"' EXIT
mkdir -p "$logs"

# The steps to run; all if empty.
chosen=()

# step NAME COMMAND...: runs the command, if the step is chosen.
step() {
    local name=$1 status start=$SECONDS verdict=ok
    shift
    if [ ${#chosen[@]} -gt 0 ] && [[ " ${chosen[*]} " != *" $name "* ]]; then
        return
    fi
    echo unfinished >"$results/$name"
    # Read the status afterwards, because `set -e` has no effect in a tested command.
    set +e
    (set -e && "$@") >"$logs/$name.log" 2>&1
    status=$?
    set -e
    echo "$status" >"$results/$name"
    [ "$status" -eq 0 ] || verdict=FAILED
    printf '%-6s %-19s %5d s  %s\n' "$verdict" "$name" $((SECONDS - start)) "$(summary "$logs/$name.log")"
}

# summary LOG: prints the sum of the test results, or the last line of a step without tests.
summary() {
    awk '
        /^test result: / { passed += $4; failed += $6; ignored += $8; tests = 1 }
        NF { last = $0 }
        END { print tests ? passed " passed, " failed " failed, " ignored " ignored" : substr(last, 1, 100) }
    ' "$1"
}

# finish: prints the verdict and the commands to repeat failed steps.
finish() {
    local name result failed=()
    for name in "${chosen[@]}"; do
        [ -e "$results/$name" ] || { echo "there is no step $name" >&2; exit 2; }
    done
    for result in "$results"/*; do
        [ "$(<"$result")" = 0 ] || failed+=("$(basename "$result")")
    done
    if [ ${#failed[@]} -eq 0 ]; then
        printf '\nOK: all steps passed in %d s\n' "$SECONDS"
        return
    fi
    for name in "${failed[@]}"; do
        printf '\n== %s failed; the end of %s:\n' "$name" "$logs/$name.log"
        grep -E 'panicked at|^error' -A 4 "$logs/$name.log" | head -n 40 || true
        tail -n 15 "$logs/$name.log"
    done
    printf '\nFAILED: %s, in %d s. To repeat:\n' "${failed[*]}" "$SECONDS"
    for name in "${failed[@]}"; do
        printf '  ci/%s %s\n' "$(basename "$0")" "$name"
        failed_tests "$logs/$name.log"
    done
    exit 1
}

# failed_tests LOG: prints a command per test program to repeat only its failed tests.
failed_tests() {
    awk -v nightly="${LEASEHOLD_NIGHTLY:+LEASEHOLD_NIGHTLY=$LEASEHOLD_NIGHTLY }" '
        /^failures:$/ { names = "" }
        /^    [a-zA-Z0-9_:-]+$/ { names = names " " $1 }
        match($0, /to rerun pass `[^`]*`/) {
            target = substr($0, RSTART + 15, RLENGTH - 16)
            sub(/^-p [^ ]+ /, "", target)
            print "    " nightly "cargo test --locked --workspace --all-features " target " --" (names ? " --exact" names : "")
            names = ""
        }
    ' "$1"
}
