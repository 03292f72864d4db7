#!/usr/bin/env bash
# `ci/peers/python-venv.sh [REQUIREMENTS]` creates a Python environment if necessary and prints the
# path to its interpreter. By default, it installs the packages that the tests need.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
requirements=$root/${1:-ci/peers/python-requirements.txt}
venv=${CARGO_TARGET_DIR:-$root/target}/python${1:+-$(basename "${1%/*}")}
python=${LEASEHOLD_PYTHON_BIN:-python3}

fail() {
    echo "ci/peers/python-venv.sh: $*" >&2
    exit 1
}

command -v "$python" >/dev/null || fail "no $python (Debian package python3-venv, or LEASEHOLD_PYTHON_BIN)"
wanted=$("$python" --version && cat "$requirements")

mkdir -p "$venv"
# Concurrent tests share a single installation.
exec 9>"$venv.lock"
flock 9
if [ "$(cat "$venv/made-of" 2>/dev/null)" != "$wanted" ]; then
    "$python" -m venv --clear "$venv" >&2 || fail "cannot make an environment (Debian package python3-venv)"
    while read -r package; do
        "$venv/bin/python" -m pip --quiet --disable-pip-version-check install "$package" >&2 ||
            fail "cannot install $package from the package index"
    done < <(grep -v '^#' "$requirements")
    printf '%s\n' "$wanted" >"$venv/made-of"
fi
printf '%s\n' "$venv/bin/python"
