# Runs .ci/run for each pull request, for main, and before a release.
name: checks

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

# A new commit of a pull request cancels the run of the previous one.
concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # .ci/run installs Debian's packages. Without an init process, killed nodes would stay as zombies.
    container:
      image: rust:1.100.1-bookworm
      options: --init
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      - name: Keep the logs of failed tests
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs
          path: |
            target/test-runs/**/*.log
            !target/test-runs/**/data/**
