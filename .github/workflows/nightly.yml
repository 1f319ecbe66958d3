name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: never
  NORN_FAIL_ON_SKIP: "1"

jobs:
  seeds:
    name: seeds (${{ matrix.tier }}, ${{ matrix.profile }})
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        tier: [core, cluster]
        profile: [swarm, storm, ruin]
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/nightly/seeds ${{ matrix.tier }} ${{ matrix.profile }} "$GITHUB_RUN_NUMBER"
      - run: .ci/nightly/shrink
        if: failure()
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failures-${{ matrix.tier }}-${{ matrix.profile }}
          path: target/failures
          if-no-files-found: ignore

  mutants:
    name: mutants (${{ matrix.part }})
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part: [search, regressions, coverage, tests, fuzz]
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/nightly/mutants ${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() && matrix.part == 'regressions' }}
        with:
          name: current-seeds
          path: sim/seeds.txt

  long-steps:
    name: the long variants of the steps, and the flight recorder
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/runner/as-root .ci/run processes-full tiers-full faults-full flight helm-full playground-full

  fuzz:
    runs-on: ubuntu-24.04
    # On the two cores of a private repository's runner, the targets alone take more than two hours.
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - name: Continue from the inputs of earlier runs
        uses: actions/cache/restore@v5
        with:
          path: fuzz/found
          key: fuzz-found-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: fuzz-found-
      - run: fuzz/run 900
      # actions/cache would save only after a success, so one finding would discard the progress of all targets.
      - uses: actions/cache/save@v5
        if: ${{ !cancelled() }}
        with:
          path: fuzz/found
          key: fuzz-found-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts
          if-no-files-found: ignore

  # An advisory can appear without a commit.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/deny advisories
