name: Weekly
on:
  schedule:
    - cron: "17 2 * * 3"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  release:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: [/tmp, /var/tmp, /var/lib, "/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet", "/lib/modules:/runner/lib/modules:ro"]
    strategy:
      fail-fast: false
      matrix:
        half: [release-data, release-upgrades]
    steps:
      - uses: actions/checkout@v7
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: NEED=all tests/run.sh ${{ matrix.half }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: "logs-${{ matrix.half }}", path: target/test-logs }

  # GitHub ends a job after six hours, so the jobs are dealt out, the longest first. The date selects the long ones.
  weekly:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: [/tmp, /var/tmp, /var/lib, "/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet", "/lib/modules:/runner/lib/modules:ro"]
    strategy:
      fail-fast: false
      matrix:
        part: [0, 1, 2, 3]
    steps:
      - uses: actions/checkout@v7
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: |
          tests/run.sh --list weekly | sort -k 3,3nr | awk 'NR % ${{ strategy.job-total }} == ${{ matrix.part }} { print $1 }' | xargs tests/run.sh
        shell: bash
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: "logs-weekly-${{ matrix.part }}", path: target/test-logs }

  # The nodes run on the runner itself, as on a user's Ubuntu. Only the builds need Debian.
  k3s:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - run: >-
          docker run --rm --volume "$PWD:/repo" --workdir /repo rust:1.100-bookworm
          sh -ec 'tests/backup/programs.sh; cargo build --locked --release --bins'
      # Above 85 %, a full disk is a finding.
      - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: sudo sysctl fs.inotify.max_user_instances=1024
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none }
      - run: sudo env PATH="$PATH" NEED=all LAB_BIN="$PWD/target/x86_64-unknown-linux-gnu/release" tests/kubernetes/real.sh stable
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: k3s-support, path: target/test-logs/real-k3s }

  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: tests/lint.sh advisories

  # The secret APPLIANCE_KEY holds the private key. Without it nothing is published.
  publish:
    needs: [ci, release, k3s]
    if: github.ref == 'refs/heads/main'
    runs-on: ubuntu-24.04
    container: { image: "rust:1.100-trixie", options: --privileged --init }
    concurrency: publish
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - run: |
          git config --global --add safe.directory '*'
          rustup target add aarch64-unknown-linux-gnu aarch64-unknown-linux-musl x86_64-unknown-linux-musl
      - run: .github/publish
        env:
          SIGNING_KEY: ${{ secrets.APPLIANCE_KEY }}
          GH_TOKEN: ${{ github.token }}
