name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the workspace's version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command-arguments: --config .github/deny.toml
      - run: .ci/package/build
      - run: sudo NORN_FAIL_ON_SKIP=1 .ci/package/try
      - name: Create a draft release
        working-directory: target/packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum norn* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file ../../CHANGELOG.md norn* SHA256SUMS
