# The second tier, with one job for each stage. `cargo xtask ci --list` describes them.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  second-tier:
    strategy:
      fail-fast: false
      matrix:
        stage: [compatibility, redis-suite, valkey-suite, clients, simulation, faults, soundness, platforms, performance, audit, packaging]
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # Some stages create network namespaces and containers.
      options: --privileged --init
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # The step `upgrade` builds older commits.
          fetch-depth: 0
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y python3-pip
      - run: rustup toolchain install nightly --profile minimal
      - run: cargo xtask ci ${{ matrix.stage }}
