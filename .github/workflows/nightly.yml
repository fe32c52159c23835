name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long-tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        target:
          # CI makes only the build with test features. These two check the others.
          - test
          - lint-shipped
          - test-full
          - jepsen-full PART=1/3
          - jepsen-full PART=2/3
          - jepsen-full PART=3/3
          - jepsen-upgrade
          - simulate MINUTES=60
          - fuzz
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/as-root
        with:
          command: make ${{ matrix.target }}
      - if: failure()
        uses: ./.github/actions/keep-reports
        with:
          name: reports-${{ strategy.job-index }}

  # Advisories appear without any change to the code, so they are checked every night.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/as-root
        with:
          command: make advisories

  rustdoc:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/as-root
        with:
          command: make rustdoc
