name: Set up
description: Installs the pinned Rust, and the micromamba with which .ci/conda installs the other tools.

runs:
  using: composite
  steps:
    - run: .ci/runner/rust
      shell: bash
    # It adds micromamba's directory to the PATH of the later steps, so no shell needs to be initialized.
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-version: 2.9.0-0
        init-shell: none
        post-cleanup: none
