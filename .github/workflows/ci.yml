# The first tier, as the README runs it.
name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  first-tier:
    runs-on: ubuntu-latest
    # The tests install Debian's packages, and compare with its Redis 7.0.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run
  # The tests of the whole server need Debian, so a Mac runs only those of the lowest crates.
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: cargo build -p ochre-server -p ochre-cli
      - run: cargo test --lib -p ochre-os -p ochre-base -p ochre-script
      - run: target/debug/ochre-server --daemonize yes && sleep 5 && target/debug/ochre-cli INFO
