name: Manual

# Before the first run, choose GitHub Actions as the source of Pages in the repository's settings.
on: workflow_dispatch

permissions:
  contents: read
  pages: write
  id-token: write

concurrency: pages

jobs:
  publish:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: NORN_FAIL_ON_SKIP=1 .ci/manual
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/manual
      - id: deploy
        uses: actions/deploy-pages@v4
