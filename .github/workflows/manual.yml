name: Manual

# Before the first run, choose GitHub Actions as the source of Pages in the repository's settings.
on: workflow_dispatch

permissions:
  contents: read
  pages: write
  id-token: write

concurrency: pages

env:
  NORN_FAIL_ON_SKIP: "1"

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/manual
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/manual
      - id: deploy
        uses: actions/deploy-pages@v5
