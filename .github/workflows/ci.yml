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
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - run: rustup component add clippy rustfmt
      - run: .ci/run
