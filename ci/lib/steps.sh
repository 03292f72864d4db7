#!/usr/bin/env bash
# Runs named steps; sourced by ci/test.sh, ci/verify.sh and ci/nightly.sh. Each step writes its own
# log and prints a line with its duration and test counts. The run continues if a step fails, and
# the summary lists each failure with a command to rerun it.

script=ci/$(basename "$0")
logs=${CARGO_TARGET_DIR:-$PWD/target}/logs/$(basename "$0" .sh)
results=$(mktemp -d)
readonly script logs results
mkdir -p "$logs"

# Concurrent steps run in their own process groups, so an interrupt doesn't reach them.
clean_up() {
    local group
    for group in $(jobs -pr); do kill -- "-$group" 2>/dev/null || true; done
    rm -rf "$results"
}
trap clean_up EXIT

# The steps and stages to run, or empty to run everything. A stage is a named group of steps.
chosen=()
stage=
stages=()

# choose NAME...: selects steps and stages. If given an option, prints the usage header and exits.
choose() {
    if [[ " $*" == *' -'* ]]; then
        sed -n '2,/^set/s/^# \{0,1\}//p' "$script" >&2
        exit 2
    fi
    chosen=("$@")
}

# begin_stage NAME
begin_stage() {
    stage=$1
    stages+=("$1")
}

# step [--shown] NAME COMMAND...: runs the command, if chosen. --shown also prints its output.
step() {
    local shown='' name status start=$SECONDS verdict=ok
    [ "$1" != --shown ] || { shown=yes; shift; }
    name=$1
    shift
    if [ ${#chosen[@]} -gt 0 ] && [[ " ${chosen[*]} " != *" $name "* && " ${chosen[*]} " != *" $stage "* ]]; then
        return
    fi
    echo unfinished >"$results/$name"
    # Read the status afterwards, because `set -e` has no effect in a tested command.
    set +e
    if [ -n "$shown" ]; then
        (set -e && "$@") 2>&1 | tee "$logs/$name.log"
    else
        (set -e && "$@") >"$logs/$name.log" 2>&1
    fi
    status=$?
    set -e
    echo "$status" >"$results/$name"
    [ "$status" -eq 0 ] || verdict=FAILED
    printf '%-6s %-27s %5d s  %s\n' "$verdict" "$name" $((SECONDS - start)) "$(summary "$logs/$name.log")"
}

# concurrent step NAME COMMAND...: starts a step in the background. Test binaries spend most of
# their time waiting, and running two at a time keeps two cores busy.
concurrent() {
    while [ "$(jobs -pr | wc -l)" -ge 2 ]; do wait -n || true; done
    set -m
    "$@" </dev/null &
    set +m
}

# has_failed NAME
has_failed() {
    [ -e "$results/$1" ] && [ "$(<"$results/$1")" != 0 ]
}

# summary LOG...: prints the sum of the test results, or the last line of a step without tests.
summary() {
    awk '
        /^test result: / { passed += $4; failed += $6; ignored += $8; tests = 1 }
        /^total: [0-9]+ passed/ { passed += $2; failed += $4; ignored += $6; tests = 1 }
        NF { last = $0 }
        END { print tests ? passed " passed, " failed " failed, " ignored " skipped" : substr(last, 1, 100) }
    ' "$@"
}

# finish: waits for all steps, then prints the total and the commands to rerun any that failed.
finish() {
    local name failed=() read_logs=() total
    wait
    for name in "${chosen[@]}"; do
        [[ -e $results/$name || " ${stages[*]} " == *" $name "* ]] || { echo "there is no step $name" >&2; exit 2; }
    done
    for name in "$results"/*; do
        name=$(basename "$name")
        read_logs+=("$logs/$name.log")
        ! has_failed "$name" || failed+=("$name")
    done
    for name in "${failed[@]}"; do
        printf '\n== %s failed; the end of %s:\n' "$name" "$logs/$name.log"
        # The indentation keeps an outer script from counting these lines.
        { grep -E 'panicked at|^error' -A 4 "$logs/$name.log" | head -n 40 || true; tail -n 15 "$logs/$name.log"; } | sed 's/^/  /'
    done
    if [ ${#failed[@]} -eq 0 ]; then
        printf '\nOK: all steps passed in %d s\n' "$SECONDS"
    else
        printf '\nFAILED: %s, in %d s. To repeat:\n' "${failed[*]}" "$SECONDS"
    fi
    for name in "${failed[@]}"; do
        echo "  $script $name"
        failed_tests "$logs/$name.log"
    done
    total=$(summary "${read_logs[@]}")
    [[ $total != *' passed, '*' skipped' ]] || echo "total: $total"
    [ ${#failed[@]} -eq 0 ] || exit 1
}

# failed_tests LOG: for each test binary, prints a command that reruns only the failed tests.
failed_tests() {
    awk -v nightly="${LEASEHOLD_NIGHTLY:+LEASEHOLD_NIGHTLY=$LEASEHOLD_NIGHTLY }" '
        /^failures:$/ { names = "" }
        /^    [a-zA-Z0-9_:-]+$/ { names = names " " $1 }
        /^error/ && match($0, /to rerun pass `[^`]*`/) {
            target = substr($0, RSTART + 15, RLENGTH - 16)
            print "    " nightly "cargo test --all-features " target (names ? " --" names " --exact --include-ignored" : "")
            names = ""
        }
    ' "$1"
}
