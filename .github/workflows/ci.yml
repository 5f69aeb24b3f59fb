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
