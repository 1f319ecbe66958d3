# An example: splits a range of seeds over several machines, and keeps the failing cases. Copy it to .github/workflows in a clone of Norn.
name: Sweep

on:
  workflow_dispatch:
    inputs:
      seeds:
        description: The range of seeds
        default: 0..80000
      tier:
        type: choice
        options: [core, cluster]

permissions:
  contents: read

jobs:
  sweep:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    env:
      SEEDS: ${{ inputs.seeds }}
      TIER: ${{ inputs.tier }}
      SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
    steps:
      - uses: actions/checkout@v6
      - run: cargo sim-optimized sweep --tier "$TIER" --seeds "$SEEDS" --shard "$SHARD" --jobs "$(nproc)" --quiet --keep-going --keep failures --junit results.xml
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: results-${{ matrix.shard }}
          path: results.xml
          if-no-files-found: ignore
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failures-${{ matrix.shard }}
          path: failures
          if-no-files-found: ignore
