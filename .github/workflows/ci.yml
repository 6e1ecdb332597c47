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
    timeout-minutes: 180
    # The tests need Debian, and make namespaces and containers of their own. Their overlays cannot be on overlayfs.
    container: { image: "rust:1.95-bookworm", options: --privileged --init, volumes: [/tmp, /var/tmp, /var/lib] }
    steps:
      # The tests also build the released commits.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: .ci/run
