name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests need Debian, and make namespaces and containers of their own. Their overlays cannot be on overlayfs.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: [/tmp, /var/tmp, /var/lib, "/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet", "/lib/modules:/runner/lib/modules:ro"]
    strategy:
      fail-fast: false
      matrix:
        subject: [init, kubernetes, lint, machine, node, sim]
    steps:
      # The tests also build the last release.
      - uses: actions/checkout@v7
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/prepare
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.subject }}
          cache-directories: target/releases
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: NEED=all tests/run.sh ${{ matrix.subject }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: "logs-${{ matrix.subject }}", path: target/test-logs }
