# Tests a tagged version and makes its release. The files are only kept as an artifact of the workflow.
name: tag

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    # Network namespaces, test disks and debootstrap need root.
    shell: sudo --preserve-env=GITHUB_REF_NAME,RUNNER_TEMP bash -e {0}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds the last released commit.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ./run test slow
      - run: ./run audit

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ./run release --tag "$GITHUB_REF_NAME" --out "$RUNNER_TEMP/release"
      - uses: actions/upload-artifact@v4
        with:
          name: miraft-${{ github.ref_name }}
          path: ${{ runner.temp }}/release
          if-no-files-found: error
          compression-level: 0
