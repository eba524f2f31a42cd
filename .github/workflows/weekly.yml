# Checks what changes without a commit: new versions of frameworks and SDKs, and advisories about crates.
name: Weekly
on:
  schedule:
    - cron: 17 4 * * 1
  workflow_dispatch:
permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: rust:1-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: make tools
      - run: .ci/check/tests --no-run
      - run: NEWEST=1 .ci/check/packages target/debug/fastpaca

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: .ci/check/deny advisories
