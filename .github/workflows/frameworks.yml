# Frameworks and SDKs change without a commit here. This tests the packages with the oldest and the newest of them,
# daily and before a release.
name: Frameworks
on:
  schedule:
    - cron: 17 4 * * *
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        frameworks: [oldest, newest]
    env:
      FRAMEWORKS: ${{ matrix.frameworks }}
      FASTPACA_TEST_NO_SKIP: 1
    runs-on: ubuntu-24.04
    # On two cores, the build takes a quarter of an hour, and so do the tests.
    timeout-minutes: 90
    container:
      image: rust:1-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: make tools
      - run: .ci/check/tests --no-run
      - run: .ci/check/packages target/debug/fastpaca
