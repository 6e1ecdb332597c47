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
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
