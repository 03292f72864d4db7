#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that runs clippy and denies warnings. `cargo check` and `cargo doc` both
# use it, so they share their results. Not for builds, because clippy produces slow programs.
exec clippy-driver "$@" --deny warnings
