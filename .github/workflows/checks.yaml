# Runs the parts of .ci/run side by side, for each pull request, for main, and before a release.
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
  part:
    name: .ci/run ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: [lint, test, checks]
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
      # Keeps the compiled dependencies. Only main writes the cache, and pull requests read it.
      - uses: Swatinem/rust-cache@d1527c8f67ef9af357290475d4af4b0fab8f12e0 # v2.9.3
        with:
          key: ${{ matrix.part }}-${{ hashFiles('.ci/tools/go.sum') }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
          # Maven ignores HOME, which is another folder in a container.
          cache-directories: |
            /root/.m2/repository
            ~/.cache/go-build
            ~/go/pkg/mod
      - run: .ci/run ${{ matrix.part }}
      - name: Keep the logs of failed tests
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/test-runs/**/*.log
            !target/test-runs/**/data/**

  # The job that pull requests must pass. It always runs, because GitHub takes a skipped job as passed.
  checks:
    if: always()
    needs: part
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - name: All parts have passed
        env:
          RESULT: ${{ needs.part.result }}
        run: test "$RESULT" = success
