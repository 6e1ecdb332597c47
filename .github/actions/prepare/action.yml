name: Prepare the tests
description: Gives a container of Rust's image what tests/run.sh does not install itself.
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory '*'
      shell: bash
    # The runner has about 20 GB free, and above 85 % a full disk is a finding. The job mounts these from the runner.
    - run: rm -rf /unused/*/*
      shell: bash
    # Docker no longer loads br_netfilter, and only with it does iptables see the packets of a bridge. A job that runs
    # nodes mounts the runner's modules.
    - run: |
        if [ -d /runner/lib/modules ]; then
          apt-get update
          apt-get install -y --no-install-recommends kmod
          modprobe --dirname /runner br_netfilter
        fi
      shell: bash
    - run: rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-gnu aarch64-unknown-linux-musl
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
