name: Set up the container
description: Prepares Rust's Debian image for the scripts in ci, which install everything else.

inputs:
  cache:
    description: The name of the cache with the built dependencies. Without it, nothing is cached.
    default: ""
  save-cache:
    description: Whether the job also writes the cache.
    default: "false"

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The checkout belongs to the runner's user, and the container runs as root.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
    - if: inputs.cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ inputs.save-cache }}
