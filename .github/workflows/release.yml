# Builds the archives and Debian packages of a tag, tests their program, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm] # x86_64 and aarch64
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The program runs on every system whose C library is at least as new as that of Debian 12.
      - name: Build the archive and the package
        run: >
          docker run --rm -v "$PWD:/tidelog" -w /tidelog docker.io/library/rust:1.100-bookworm sh -c
          'rustup component add llvm-tools && program=$(packaging/optimise) && packaging/package "$program" target/package'
      - name: Check the version, the archive and the image
        run: |
          archive=tidelog-${GITHUB_REF_NAME#v}-$(uname -m)-linux.tar.gz
          tar -xzf "target/package/$archive" -C "$RUNNER_TEMP" --strip-components=1
          "$RUNNER_TEMP/tidelog" demo docs
          docker build -t tidelog -f packaging/Containerfile --build-arg "ARCHIVE=$archive" target/package
          docker run --rm tidelog --version
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      # The job `checks` runs on x86_64 only, so these run for both processors.
      - name: Test the program with old data, with each protocol, and under faults
        run: |
          rustup toolchain install
          sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
            tests/all/run --install --tidelog "$RUNNER_TEMP/tidelog" \
            compat/topics compat/features '*/python' web/schema tests/slow faults/slice faults/accounts
      - if: failure()
        run: tail -n 100 target/checks/*/*.log
      - uses: actions/upload-artifact@v4
        with:
          name: package-${{ matrix.runner }}
          path: target/package/*
          if-no-files-found: error

  checks:
    needs: package
    uses: ./.github/workflows/all-checks.yml
    with:
      artifact: package-ubuntu-24.04

  release:
    needs: checks
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: package-*
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- *.tar.gz *.deb >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' -- *.tar.gz *.deb SHA256SUMS
