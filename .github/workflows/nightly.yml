name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deep:
    runs-on: ubuntu-latest
    # The tests install Debian's packages as root, create namespaces, and mount file systems.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          # The part `released` needs the commit of the last release.
          fetch-depth: 0
      # The directory belongs to the runner's user, so Git refuses it for root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy
      - run: .ci/deep
