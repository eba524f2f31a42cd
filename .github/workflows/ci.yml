name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read

jobs:
  all:
    name: All tests
    runs-on: ubuntu-24.04
    # A private repository's runner has two cores, on which `.ci/run` alone takes up to an hour.
    timeout-minutes: 120
    container:
      image: rust:1-bookworm
      # The tests trace processes, mount file systems and create network namespaces.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      # `.ci/run` skips no suite, and installs llama.cpp and Ollama with micromamba.
      - uses: mamba-org/setup-micromamba@v3
        with: { micromamba-version: 2.9.0-0, init-shell: none, post-cleanup: none }
      # The lints ask git for the files. In a container, the checkout belongs to another user, which git rejects.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run

  platforms:
    name: Other platforms
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - uses: actions/setup-python@v6
        with: { python-version: "3.11" }
      - run: make test-all

  container:
    name: Container image
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq dnsmasq-base
      # On the real base images, as a user builds it.
      - run: docker build -f docker/Dockerfile -t fastpaca-test .
      - run: sudo env FASTPACA_IMAGE=fastpaca-test make test-container

  chart-and-site:
    name: Chart and site
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - uses: azure/setup-helm@v4
        with: { version: v4.2.0 }
      - run: make test-chart site
