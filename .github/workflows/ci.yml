name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      # As root on Debian 12, .ci/run installs the system packages that its tests need.
      image: python:3.14-bookworm
      # The tests of the sandbox and the emulator create namespaces, and leave orphans to init.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # tests/released runs the commits of earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
