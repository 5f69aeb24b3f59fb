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
      image: rust:1.100-bookworm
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
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - run: rustup toolchain install nightly --profile minimal
      - run: cargo xtask ci ${{ matrix.stage }}
