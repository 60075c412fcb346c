# Runs the checks that every change must pass.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-26.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the script compares the change with the main branch
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - run: rustup toolchain install
      # Root installs tools, and attaches strace to brokers.
      - run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "CI_BASE=$CI_BASE" .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha || 'HEAD^' }}

  # Tests what a developer uses on a Mac: the commands, `serve`, `dev` and `TestCluster`.
  macos:
    runs-on: macos-26 # Apple silicon
    timeout-minutes: 90
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: tests/portable/check-macos
      - run: tests/portable/run demo log dev
