# Advisories about crates appear without a commit.
name: Advisories
on:
  schedule:
    - cron: 17 4 * * 1
  workflow_dispatch:
permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: .ci/check/deny advisories
