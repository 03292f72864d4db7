#!/usr/bin/env bash
# Selects the programs that ci/install.sh has put into the target directory, if any. Source this
# file in the repository's root. A variable that is already set stays.

if [ -e "${CARGO_TARGET_DIR:-target}/servers/selected" ]; then
    # shellcheck disable=SC1091 # written by ci/install.sh
    . "${CARGO_TARGET_DIR:-target}/servers/selected"
fi
