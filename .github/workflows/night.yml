name: Night
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  xtask:
    strategy:
      fail-fast: false
      matrix:
        command:
          - test --all
          - vm host --optimized
          - vm fleet --optimized
          - chaos
          - chaos --days 365
          - chaos --days 365 --managers 1
          - story
          - audit
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The tests of upgrades build the last release.
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask ${{ matrix.command }}
