#!/usr/bin/env bash
# Selects any programs that ci/install.sh installed in the target directory. Source this file from
# the repository root. Variables that are already set are left alone.

if [ -e "${CARGO_TARGET_DIR:-target}/servers/selected" ]; then
    # shellcheck disable=SC1091 # written by ci/install.sh
    . "${CARGO_TARGET_DIR:-target}/servers/selected"
fi
