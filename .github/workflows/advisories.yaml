# Checks the dependencies for known vulnerabilities each week, and before a release. Each week it
# also looks for a new version of librdkafka, which we patch.
name: advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/conda
        with:
          packages: python=3.15
      - run: rustup toolchain install
      - run: make deny-advisories

  librdkafka:
    # Not when the release workflow calls this one: an urgent release must not wait for an upgrade.
    if: github.workflow == 'advisories'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: deploy/release/librdkafka-current
