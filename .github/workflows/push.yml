# Runs the lints and the normal tests, and builds the manual, for every push and pull request.
name: push

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: push-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    # Network namespaces, test disks and debootstrap need root.
    shell: sudo bash -e {0}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ./run test
      - run: ./run test full
      - run: ./run docs
