name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: never

jobs:
  seeds:
    name: seeds (${{ matrix.tier }}, ${{ matrix.profile }})
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        tier: [core, cluster]
        profile: [swarm, storm, ruin]
    steps:
      - uses: actions/checkout@v4
      - name: Sweep seeds that no earlier run has tried
        # The range follows from the run number, so a rerun repeats it. The time limit ends the sweep first.
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 100000))
          cargo sim sweep --tier ${{ matrix.tier }} --profile ${{ matrix.profile }} --seeds "$first..$((first + 100000))" \
            --time 2700 --jobs 4 --quiet --keep-going --keep failures
      - name: Shrink the first failures
        if: failure()
        # The failures of one night usually have one cause.
        run: |
          cases=(failures/*.case)
          for case in "${cases[@]:0:5}"; do
            cargo sim shrink "$case" --time 300 --out "${case%.case}-small.case" || true
            cargo sim report "${case%.case}-small.case" --out "${case%.case}.html" || true
          done
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failures-${{ matrix.tier }}-${{ matrix.profile }}
          path: failures
          if-no-files-found: ignore

  mutants:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: cargo sim mutants --starts 1 --budget-s 300 --jobs 4
      # Any change of behaviour makes seeds stale, so that is not a failure. A mutant that no seed finds is.
      - run: cargo sim mutants sim/seeds.txt
        if: ${{ !cancelled() }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: current-seeds
          path: sim/seeds.txt
      - run: cargo sim coverage --seeds 0..2000 --jobs 4 --tier cluster
        if: ${{ !cancelled() }}
      - run: sim/ci/reverted
        if: ${{ !cancelled() }}
      - run: fuzz/mutants
        if: ${{ !cancelled() }}
      - run: .ci/run flight crates
        if: ${{ !cancelled() }}

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: Continue from the inputs of earlier runs
        uses: actions/cache@v4
        with:
          path: fuzz/found
          key: fuzz-found-${{ github.run_id }}
          restore-keys: fuzz-found-
      - run: fuzz/run 900
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts
          if-no-files-found: ignore

  advisories:
    # An advisory can appear without a commit.
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command-arguments: --config .github/deny.toml advisories
