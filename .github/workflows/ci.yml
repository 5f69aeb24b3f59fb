# The first tier, which begins with the README's `cargo test`.
name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  first-tier:
    runs-on: ubuntu-latest
    # The tests of the browser and the client libraries install Debian's packages.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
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
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: cargo test
      - run: target/debug/ochre-server --daemonize yes && sleep 5 && target/debug/ochre-cli INFO
