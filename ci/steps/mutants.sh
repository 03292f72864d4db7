#!/usr/bin/env bash
# Checks that the tests detect known bugs. Each patch in ci/mutants adds a bug to a copy of the
# sources. Each case named in the patch must fail with the bug and pass without it.
#
# usage: ci/steps/mutants.sh [MUTANT...]; the default is all mutants
#        ci/steps/mutants.sh --check      only checks the patches' headers and that they still apply
#
# All mutants are applied to the copy, each behind a run-time switch, so one build is enough. The
# real sources contain neither mutants nor switches.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly mutants=ci/mutants
work=$PWD/target/mutants
# A check has its own copy, so that it doesn't disturb a run or delete its logs.
[ "${1:-}" != --check ] || work=$PWD/target/mutants-check
readonly work
# The time limit per case, in seconds. A case normally fails within its own timeout, which the
# switch sets to 20 seconds, but takes longer if a spinning mutant competes for the CPU.
readonly case_timeout=75
# Cases spend most of their time waiting.
readonly parallelism=$((2 * $(nproc)))

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

# header MUTANT FIELD: prints each value of the field in the patch's header.
header() {
    sed -n -e '/^---/q' -e "s/^$2: //p" "$mutants/$1.patch"
}

# names: lists all mutants.
names() {
    local patch
    for patch in "$mutants"/*.patch; do
        patch=$(basename "$patch" .patch)
        [ "$patch" = 00-switch ] || echo "$patch"
    done
}

# relocate_patch PATCH: prints the patch, adjusted for moved files. To locate a moved file, we
# search for the longest of its lines that appears in the patch.
relocate_patch() {
    local old line now renamed=()
    while read -r old; do
        [ -e "$work/tree/$old" ] && continue
        line=$(awk -v file="--- a/$old" '/^--- a/ { within = $0 == file; next }
            within && /^[- ]/ && length > length(longest) { longest = $0 } END { print substr(longest, 2) }' "$1")
        now=$(cd "$work/tree" && grep -rlxF --include='*.rs' -e "$line" crates | head -1)
        renamed+=(-e "s#/$old\$#/$now#")
    done < <(sed -n 's#^--- a/##p' "$1")
    sed "${renamed[@]:--e }" "$1"
}

copy_and_mutate() {
    local patch
    rm -rf "$work/tree" "$work/log"
    mkdir -p "$work/tree" "$work/log"
    # Git would miss files that are not staged yet, and a source archive has no repository.
    tar --create --format=posix --exclude=.git --exclude=target --exclude-caches-all . | tar --extract --directory="$work/tree"
    # Change the version, so the copy's build does not overwrite the build of the real sources.
    sed -i 's/^version = "\(.*\)"$/version = "\1+mutants"/' "$work/tree/Cargo.toml"
    sed -i '/^name = "leasehold/{n;s/"$/+mutants"/}' "$work/tree/Cargo.lock"
    for patch in "$mutants"/*.patch; do
        # Disable fuzz so that a patch never applies in the wrong place.
        if ! relocate_patch "$patch" | patch --directory="$work/tree" --strip=1 --fuzz=0 --forward --no-backup-if-mismatch --reject-file=- \
            >"$work/log/patch" 2>&1; then
            cat "$work/log/patch" >&2
            fail "$patch does not apply any more"
        fi
    done
}

# Builds the executables that contain the mutants' cases and records their paths.
build() {
    local executables executable
    local targets=(--workspace --lib) library
    # No mutant uses a case from these crates. The others are either needed or affect the features
    # of shared dependencies.
    for library in chaos fixtures history testkit tls; do
        targets+=(--exclude "leasehold-$library")
    done
    executables=$(for name in $(names); do header "$name" Killed-by; done | cut -d' ' -f1 | sort -u)
    for executable in $executables; do
        [[ $executable == leasehold_* ]] || targets+=(--test "$executable")
    done
    # Enable all features so that we can reuse the external dependencies from other builds.
    if ! (cd "$work/tree" && CARGO_TARGET_DIR=$work/.. cargo test --locked --all-features --no-run \
        "${targets[@]}") >"$work/log/build" 2>&1; then
        cat "$work/log/build" >&2
        fail "the mutants do not compile"
    fi
    for executable in $executables; do
        sed -n "s/^ *Executable .*(\(.*\/$executable-[0-9a-f]*\))$/\1/p" "$work/log/build" >"$work/log/path.$executable"
        [ -s "$work/log/path.$executable" ] || fail "no executable is called $executable"
    done
}

# judge MUTANT EXECUTABLE CASE: prints the case's result. Pass `none` to run without a mutant.
judge() {
    local mutant=$1 executable=$2 case=$3 log status=0
    log=$work/log/$mutant.$executable.${case//:/_}
    (cd "$work/tree" && LEASEHOLD_MUTANT=$mutant LEASEHOLD_RECORD=$work/record timeout --kill-after=1 "$case_timeout" \
        "$(cat "$work/log/path.$executable")" --include-ignored --exact "$case") >"$log" 2>&1 || status=$?
    if ! grep -q '^running 1 test$' "$log"; then
        echo missing
        return
    fi
    case $status in
        0) echo passes ;;
        101) echo fails ;;
        # A panic counts as a failure, even if the mutant keeps the process from exiting.
        124 | 137) if grep -q "panicked at" "$log"; then echo fails; else echo hangs; fi ;;
        *) echo "ends with status $status" ;;
    esac
}

# run BASELINE NAME...: runs the mutants' cases, and prints mutant, executable, case and result. A
# non-empty BASELINE is enabled instead of each mutant.
run() {
    local name baseline=$1
    shift
    for name in "$@"; do
        header "$name" Killed-by | sed "s/^/${baseline:-$name} /"
    done | sort -u |
        xargs -P "$parallelism" -L 1 "${BASH_SOURCE[0]}" --judge
}

# Used by `run`, which invokes this script once per case.
if [ "${1:-}" = --judge ]; then
    echo "$2 $3 $4 $(judge "$2" "$3" "$4")"
    exit
fi

is_check=false
if [ "${1:-}" = --check ]; then
    is_check=true
    shift
fi

chosen=("$@")
[ ${#chosen[@]} -gt 0 ] || mapfile -t chosen < <(names)
for name in "${chosen[@]}"; do
    [ -e "$mutants/$name.patch" ] || fail "there is no mutant $name"
    [ -n "$(header "$name" Breaks)" ] || fail "$name: its header does not say what it breaks"
    [ -n "$(header "$name" Killed-by)" ] || fail "$name: its header names no case that kills it"
done

copy_and_mutate
if $is_check; then
    rm -rf "$work"
    echo "the patches of ${#chosen[@]} mutants apply"
    exit
fi

started=$SECONDS
build
printf 'built in %d s\n' $((SECONDS - started))

# The baseline: every case must pass without a mutant.
run none "${chosen[@]}" >"$work/log/baseline"
if grep -v ' passes$' "$work/log/baseline" >&2; then
    fail "these cases fail without a mutant; see $work/log"
fi
printf '%d cases pass without a mutant\n' "$(wc -l <"$work/log/baseline")"

run '' "${chosen[@]}" >"$work/log/verdicts"
killed=0
for name in "${chosen[@]}"; do
    how=killed
    by=
    while read -r executable case; do
        verdict=$(sed -n "s/^$name $executable $case //p" "$work/log/verdicts")
        [ "$verdict" = fails ] || how=SURVIVED
        by+="${by:+, }$executable $case ($verdict)"
    done < <(header "$name" Killed-by)
    [ "$how" = SURVIVED ] || killed=$((killed + 1))
    printf '%-8s %s: %s\n' "$how" "$name" "$by" | tee -a "$work/log/report"
done
printf 'mutants killed %d/%d\n' "$killed" "${#chosen[@]}"
if [ "$killed" -ne ${#chosen[@]} ]; then
    # Repeat the survivors at the end, where they are easy to see.
    grep '^SURVIVED' "$work/log/report" >&2 || true
    fail "see $work/log"
fi
