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
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: cargo test
      - run: target/debug/ochre-server --daemonize yes && sleep 5 && target/debug/ochre-cli INFO
