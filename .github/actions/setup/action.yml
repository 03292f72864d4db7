name: Set up the container
description: Prepares Rust's Debian image for the scripts in ci, which install everything else.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The checkout belongs to the runner's user, and the container runs as root.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
