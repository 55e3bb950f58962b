name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    # The tests install Debian's packages as root. Some of them create network namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: rustup component add clippy rustfmt
      # Cargo compiles our own crates again in any case, because their files are new.
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run
