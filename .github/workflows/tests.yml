# The README's test command on each system. .ci/run has the wider suite, for Linux.
name: Quick tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  quick:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests run earlier releases
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: python -m pip install tox
      - run: python -m tox
