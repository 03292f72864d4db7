#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that runs clippy and denies warnings. `cargo check` and `cargo doc` both
# use it so that they can share results. Don't use it for builds, as clippy produces slow binaries.
exec clippy-driver "$@" --deny warnings
