name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # As in ci.yml.
  RUSTUP_TOOLCHAIN: "1.95.0"

jobs:
  # Each architecture builds and tests its own packages and image.
  build:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-latest}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      # llvm-tools has the llvm-profdata for profile-guided optimization.
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - name: Check that the tag is the version of the workspace and of the chart
        run: |
          grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep --fixed-strings --line-regexp "appVersion: ${GITHUB_REF_NAME#v}" deploy/helm/norn/Chart.yaml
      - run: .ci/package/build
      - run: sudo NORN_FAIL_ON_SKIP=1 .ci/package/try
      - name: Build the image from the same programs
        run: |
          mkdir target/programs
          tar --extract --strip-components 1 --directory target/programs --file target/packages/norn-*.tar.gz
          docker build --file deploy/Containerfile --build-context programs=target/programs --tag norn:${{ matrix.architecture }} .
          docker run --rm norn:${{ matrix.architecture }} nornd --version
          docker save norn:${{ matrix.architecture }} | gzip >"target/packages/norn-${GITHUB_REF_NAME#v}-image-${{ matrix.architecture }}.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/packages

  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: ${{ env.RUSTUP_TOOLCHAIN }}
          command-arguments: --config .github/deny.toml
      - uses: actions/download-artifact@v4
        with: {path: release, merge-multiple: true}
      - name: Push the image and the chart to the repository's registry
        run: |
          version=${GITHUB_REF_NAME#v} image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "release/norn-$version-image-$architecture.tar.gz"
            docker tag "norn:$architecture" "$image:$version-$architecture"
            docker push "$image:$version-$architecture"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version-amd64" "$image:$version-arm64"
          sed -i "s|^  repository: .*|  repository: $image|" deploy/helm/norn/values.yaml
          helm package deploy/helm/norn --version "$version" --destination release
          helm push "release/norn-$version.tgz" "oci://$image/charts"
      - name: Create a draft release
        working-directory: release
        run: |
          sha256sum norn* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file ../CHANGELOG.md norn* SHA256SUMS
