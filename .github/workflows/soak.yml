name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    name: ${{ matrix.task }}
    strategy:
      fail-fast: false
      matrix:
        task:
          - test --soak --part 1/8
          - test --soak --part 2/8
          - test --soak --part 3/8
          - test --soak --part 4/8
          - test --soak --part 5/8
          - test --soak --part 6/8
          - test --soak --part 7/8
          - test --soak --part 8/8
          - features
          - platforms
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      # The tests install Debian's servers, mount small disks and create network namespaces.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The soak builds the last release, and reads its manual.
          fetch-depth: 0
      - uses: ./.github/actions/debian-tools
      - run: cargo xtask ${{ matrix.task }}
