# Runs `make soak` each week. Each part is a job of its own, since GitHub ends a job after six hours.
name: soak

on:
  schedule:
    - cron: "43 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        # `make release-lint` checks that these are the parts of `make soak`.
        include:
          - { target: soak-failover }
          - { target: soak-queues }
          - { target: soak-transactions }
          - { target: soak-others, debian: haproxy }
          - { target: soak-simulation }
          - { target: soak-faults }
          - { target: soak-contract }
          - { target: soak-credentials }
          - { target: librdkafka, debian: libzstd-dev zlib1g-dev }
          - { target: balancers, debian: haproxy nginx-light, conda: traefik=3.7.1 caddy=2.11.2 }
          - { target: stream-clients, debian: chromium nginx-light }
          - { target: serializers }
          - { target: senders, debian: prometheus-alertmanager syslog-ng-mod-http }
          - { target: replies }
          - { target: rest-clients, debian: haproxy }
          - { target: generated-clients }
          - { target: runtimes }
          - { target: fluent-bit }
          - { target: rust-guide }
          - { target: install-check }
          - { target: skew }
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    # The same system as in checks.yaml.
    container:
      image: rust:1.100.1-bookworm
      options: --init
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # `make skew` builds the last release.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
        with:
          conda: ${{ matrix.conda }}
      - name: Install Debian's packages
        if: matrix.debian
        env:
          DEBIAN_FRONTEND: noninteractive
          PACKAGES: ${{ matrix.debian }}
        run: |
          apt-get update -qq
          echo "$PACKAGES" | xargs apt-get install -y -qq --no-install-recommends
      # Neither Debian nor conda-forge has it.
      - name: Install Fluent Bit from its makers' repository
        if: matrix.target == 'fluent-bit'
        run: |
          curl -fsSL -o /usr/share/keyrings/fluent-bit.asc https://packages.fluentbit.io/fluentbit.key
          echo "deb [signed-by=/usr/share/keyrings/fluent-bit.asc] https://packages.fluentbit.io/debian/bookworm bookworm main" \
            > /etc/apt/sources.list.d/fluent-bit.list
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends fluent-bit=5.1.1
          ln -s /opt/fluent-bit/bin/fluent-bit /usr/local/bin/
      - run: make ${{ matrix.target }}
      - name: Keep the logs of failed tests
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs-${{ matrix.target }}
          path: |
            target/test-runs/**/*.log
            !target/test-runs/**/data/**
