# Nothing is published until all tests have passed and every platform has installed its packages. npm comes first,
# because only an upload shows whether it lets this workflow publish.
# CONTRIBUTING.md says what the repository needs before its first release.
name: Release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
permissions:
  contents: read
concurrency: release
defaults:
  run: { shell: bash }

jobs:
  names:
    runs-on: ubuntu-24.04
    outputs:
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - run: .ci/release/publish notes "$GITHUB_REF_NAME"
      - run: .ci/release/publish names
      - id: names
        env:
          IMAGE_REGISTRY: ${{ vars.IMAGE_REGISTRY }}
        run: echo "image=${IMAGE_REGISTRY:?set this variable of the repository}/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"

  tests:
    needs: names
    uses: ./.github/workflows/ci.yml

  extended:
    needs: names
    env:
      FASTPACA_TEST_NO_SKIP: 1
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v3
        with: { micromamba-version: 2.9.0-0, init-shell: none, post-cleanup: none }
      - run: make test-extended

  frameworks:
    needs: names
    uses: ./.github/workflows/frameworks.yml

  servers:
    needs: names
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { runner: macos-15-intel, target: x86_64-apple-darwin }
          - { runner: macos-15, target: aarch64-apple-darwin }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: PGO=1 .ci/release/server ${{ matrix.target }}
      - uses: actions/upload-artifact@v6
        with: { name: "server-${{ matrix.target }}", path: target/servers }
      - if: runner.os == 'Linux'
        run: sudo .ci/release/image --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - if: runner.os == 'Linux'
        uses: actions/upload-artifact@v6
        with: { name: "image-${{ matrix.target }}", path: target/images }

  package:
    needs: [names, servers]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - uses: azure/setup-helm@v4
        with: { version: v4.2.0 }
      - uses: actions/download-artifact@v7
        with: { pattern: server-*, merge-multiple: true, path: target/servers }
      - run: .ci/release/package
        env:
          IMAGE: ${{ needs.names.outputs.image }}
          REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v6
        with: { name: artifacts, path: target/artifacts }

  install:
    needs: package
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      # The oldest versions that the packages promise.
      - uses: actions/setup-python@v6
        with: { python-version: "3.10" }
      - uses: actions/setup-node@v6
        with: { node-version: 20, package-manager-cache: false }
      - uses: actions/download-artifact@v7
        with: { name: artifacts, path: target/artifacts }
      - run: make test-dist

  npm:
    needs: [tests, extended, frameworks, install]
    runs-on: ubuntu-24.04
    environment: release
    permissions: { contents: read, id-token: write }
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      # Trusted publishing needs npm 11.5.1 or later.
      - uses: actions/setup-node@v6
        with: { node-version: 24, package-manager-cache: false }
      - uses: actions/download-artifact@v7
        with: { name: artifacts, path: target/artifacts }
      - run: .ci/release/publish npm --provenance

  pypi:
    needs: npm
    runs-on: ubuntu-24.04
    environment: release
    permissions: { id-token: write }
    steps:
      - uses: actions/download-artifact@v7
        with: { name: artifacts, path: artifacts }
      - run: mkdir dist && mv artifacts/*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with: { skip-existing: true }

  image:
    needs: [names, npm]
    runs-on: ubuntu-24.04
    environment: release
    permissions: { contents: read, packages: write, id-token: write, attestations: write }
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: azure/setup-helm@v4
        with: { version: v4.2.0 }
      - uses: actions/download-artifact@v7
        with: { name: artifacts, path: target/artifacts }
      - uses: actions/download-artifact@v7
        with: { pattern: image-*, merge-multiple: true, path: target/images }
      - id: push
        env:
          IMAGE: ${{ needs.names.outputs.image }}
          TOKEN: ${{ github.token }}
        # Helm reads Docker's credentials too.
        run: |
          docker login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          digest=$(.ci/release/publish image "$IMAGE")
          echo "digest=$digest" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ needs.names.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true

  github:
    needs: npm
    runs-on: ubuntu-24.04
    environment: release
    permissions: { contents: write, id-token: write, attestations: write }
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v7
        with: { name: artifacts, path: target/artifacts }
      - uses: actions/attest-build-provenance@v3
        with: { subject-checksums: target/artifacts/SHA256SUMS }
      - run: .ci/release/publish github "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}

  site:
    needs: github
    runs-on: ubuntu-24.04
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions: { contents: read, pages: write, id-token: write }
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - id: pages
        uses: actions/configure-pages@v5
      - run: make site
        env:
          SITE_URL: ${{ steps.pages.outputs.base_url }}/
      - uses: actions/upload-pages-artifact@v4
        with: { path: target/site/html }
      - id: deploy
        uses: actions/deploy-pages@v4
