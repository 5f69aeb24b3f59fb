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
      - uses: actions/checkout@v7
        with:
          # The step `upgrade` builds the last release.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # The builds of setup-python need a newer glibc than Debian 12 has. The venv keeps conda's other programs off the PATH.
      - name: Install Python
        run: |
          micromamba create -y -q -p /opt/conda-python -c conda-forge "python=$(cat .python-version)"
          /opt/conda-python/bin/python -m venv /opt/python
          echo /opt/python/bin >> "$GITHUB_PATH"
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - run: rustup toolchain install nightly --profile minimal
      - run: cargo xtask ci ${{ matrix.stage }}
