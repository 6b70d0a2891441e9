name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: The tag names the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: The committed page of the lab is current
        run: |
          sha256sum crates/cli/lab/* > "$RUNNER_TEMP/lab.sha256"
          cargo xtask lab --commit
          sha256sum --check "$RUNNER_TEMP/lab.sha256"

  ci:
    needs: tag
    uses: ./.github/workflows/ci.yml

  soak:
    needs: tag
    uses: ./.github/workflows/soak.yml

  packages:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install
      - run: cargo xtask dist
      - run: cargo xtask wheel
      - run: pip install target/wheels/*.whl && .github/first-samples
      - name: Nothing needs a library of Homebrew
        if: runner.os == 'macOS'
        run: |
          otool -L target/*/dist/althing target/*/dist/lib_althing.dylib > "$RUNNER_TEMP/libraries"
          if grep -E '/opt/|/usr/local/' "$RUNNER_TEMP/libraries"; then exit 1; fi
      - run: cp target/wheels/* target/packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  draft:
    needs: [ci, soak, packages]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          merge-multiple: true
      - run: sha256sum althing* > SHA256SUMS
      - uses: softprops/action-gh-release@v2
        with:
          draft: true
          fail_on_unmatched_files: true
          files: |
            althing*
            SHA256SUMS
