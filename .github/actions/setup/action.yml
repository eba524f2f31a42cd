name: Set up
description: Installs the oldest Rust that Cargo.toml promises, and Node
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --no-self-update --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - uses: actions/setup-node@v6
      with:
        node-version: 24
        package-manager-cache: false
