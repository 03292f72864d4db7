#!/usr/bin/env bash
# Runs a tool that Debian doesn't package, installing it in the target directory if necessary:
#
#     ci/lib/tool.sh actionlint [ARGUMENT...]          from conda-forge, with micromamba
#     ci/lib/tool.sh cargo-deny [ARGUMENT...]          from conda-forge, with micromamba
#     ci/lib/tool.sh cargo-public-api [ARGUMENT...]    compiled by cargo
set -euo pipefail

conda_forge() {
    command -v micromamba >/dev/null || { echo 'missing: micromamba; see https://mamba.readthedocs.io' >&2; return 1; }
    micromamba create --yes --prefix "$dir" --override-channels --channel conda-forge "$tool=$version" >/dev/null
}

# A debug build is fast enough and saves minutes of compilation.
crate() {
    CARGO_PROFILE_DEV_DEBUG=false cargo install --debug --locked --root "$dir" "$tool@$version"
}

tool=${1:-}
case $tool in
    actionlint) version=1.7.12 install=conda_forge ;;
    cargo-deny) version=0.19.0 install=conda_forge ;;
    # Must understand the rustdoc JSON from the toolchain in ci/steps/public-api.sh.
    cargo-public-api) version=0.52.0 install=crate ;;
    *)
        sed -n '4,6s/^# \{5\}//p' "${BASH_SOURCE[0]}" >&2
        exit 2
        ;;
esac

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
dir=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/tools/$tool-$version")
[ -x "$dir/bin/$tool" ] || "$install" >&2
exec "$dir/bin/$tool" "${@:2}"
