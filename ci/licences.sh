#!/usr/bin/env bash
# Checks the dependencies of the published crates, offline. Each must have a compatible licence, and
# only the listed crates may occur in two versions.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/published.sh

# Licences that need only a notice when linked into an MIT or Apache-2.0 program.
readonly allowed=' MIT Apache-2.0 Apache-2.0+LLVM-exception BSD-2-Clause BSD-3-Clause BSL-1.0 ISC Unicode-3.0 Unlicense Zlib '

# Crates that our dependencies require in two versions, one per line.
readonly doubles='
ahash
getrandom
hashbrown
heck
prettyplease
syn
thiserror
thiserror-impl
'

# Lists the linked and build-time crates, with all features.
tree() {
    local packages=() crate
    for crate in $published; do
        packages+=(--package "$crate")
    done
    cargo tree --locked --offline "${packages[@]}" --all-features --edges normal,build --prefix none "$@"
}

# is_allowed EXPRESSION: succeeds if the allowed licences satisfy the SPDX expression.
is_allowed() {
    local word value='' expression=${1//\// OR }
    expression=${expression// WITH /+}
    expression=${expression//(/ ( }
    expression=${expression//)/ ) }
    for word in $expression; do
        case $word in
            OR) value+='||' ;;
            AND) value+='&&' ;;
            '(' | ')') value+=$word ;;
            *) if [[ $allowed == *" $word "* ]]; then value+=1; else value+=0; fi ;;
        esac
    done
    [ -n "$value" ] && ((value))
}

licences() {
    local line licence bad=0 seen=0
    while IFS= read -r line; do
        licence=${line%%|*}
        seen=$((seen + 1))
        if ! is_allowed "$licence"; then
            echo "${line#*|} is under ${licence:-an unnamed licence}" >&2
            bad=1
        fi
    done < <(tree --format '{l}|{p}' | grep -F '|' | sed 's/ (\*)$//' | sort -u)
    # A tree that could not be read has no crates.
    if [ "$seen" -lt 20 ] || [ "$bad" -ne 0 ]; then
        echo "$seen crates were checked" >&2
        return 1
    fi
    echo "$seen crates, all under licences that are allowed"
}

duplicates() {
    local found
    found=$(tree --format '{p}' | sed -e 's/ (\*)$//' -e 's/ (.*)$//' | sort -u | awk '{ print $1 }' | uniq -d)
    if ! diff <(grep . <<<"$doubles" | sort) <(grep . <<<"$found" | sort); then
        echo 'duplicate crates: < is listed but has one version, > has several versions but is not listed' >&2
        return 1
    fi
    echo "$(grep -c . <<<"$found") crates in more than one version, as listed"
}

# A self-test of is_allowed.
is_allowed '(MIT OR GPL-3.0) AND Unicode-3.0' && ! is_allowed 'MIT AND GPL-3.0' && ! is_allowed '' && is_allowed 'MIT/Apache-2.0'

licences
duplicates
