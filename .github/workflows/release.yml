name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  NORN_FAIL_ON_SKIP: "1"

jobs:
  # These take a minute, so they come before the builds.
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/release/check-version "$GITHUB_REF_NAME"
      - run: .ci/deny

  # Each architecture builds and tests its own packages and image.
  build:
    needs: check
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/package/build
      - run: .ci/runner/as-root .ci/package/try
      - run: .ci/release/image "$GITHUB_REF_NAME" target/packages
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.architecture }}
          path: target/packages
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
          merge-multiple: true
      - run: .ci/release/push "$GITHUB_REF_NAME" target/packages "ghcr.io/$GITHUB_REPOSITORY"
        env:
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
      - run: .ci/release/draft "$GITHUB_REF_NAME" target/packages "$GITHUB_REPOSITORY"
        env:
          GH_TOKEN: ${{ github.token }}
