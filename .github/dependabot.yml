version: 2
updates:
  - package-ecosystem: cargo
    # The fuzzer's lock file must follow that of the workspace.
    directories: [/, /tests/sim/fuzz]
    schedule: { interval: monthly }
    groups:
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/prepare]
    schedule: { interval: monthly }
