# Builds the archives and Debian packages of a tag, tests their program, attaches them to a draft release, and
# pushes the image.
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
        runner: [ubuntu-26.04, ubuntu-26.04-arm] # x86_64 and aarch64
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v7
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
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      # The job `checks` runs on x86_64 only, so these run for both processors.
      - name: Test the program with old data, with each protocol, and under faults
        run: |
          rustup toolchain install
          sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
            tests/all/run --install --tidelog "$RUNNER_TEMP/tidelog" \
            compat/topics compat/features '*/python' kafka/python-others web/schema \
            tests/slow faults/audit faults/accounts
      - if: failure()
        run: tail -n 100 target/checks/*/*.log
      - uses: actions/upload-artifact@v7
        with:
          name: package-${{ matrix.runner }}
          path: target/package/*
          if-no-files-found: error

  # For development, so it is built without profile guidance.
  macos:
    runs-on: macos-26 # Apple silicon
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Build the archive
        run: |
          rustup toolchain install
          cargo build --profile dist --locked -p tidelog
          packaging/package target/dist/tidelog target/package
      - name: Check the version and the archive
        run: |
          tar -xzf "target/package/tidelog-${GITHUB_REF_NAME#v}-aarch64-macos.tar.gz" -C "$RUNNER_TEMP" --strip-components=1
          "$RUNNER_TEMP/tidelog" demo docs
      - uses: actions/upload-artifact@v7
        with:
          name: package-macos
          path: target/package/*
          if-no-files-found: error

  checks:
    needs: package
    uses: ./.github/workflows/all-checks.yml
    with:
      artifact: package-ubuntu-26.04

  release:
    needs: [checks, macos]
    runs-on: ubuntu-26.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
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

  # The image is visible at once, unlike the draft. So it gets only the tag of its version, and no `latest`.
  image:
    needs: release
    runs-on: ubuntu-26.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: package-ubuntu-*
          path: target/package
          merge-multiple: true
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      # The Containerfile only copies files, so this machine builds for both processors without emulation.
      - name: Build and push the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          for pair in x86_64:amd64 aarch64:arm64; do
            docker build --pull --platform "linux/${pair#*:}" -t "$image-${pair#*:}" -f packaging/Containerfile \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --build-arg "ARCHIVE=tidelog-$version-${pair%:*}-linux.tar.gz" target/package
            docker push "$image-${pair#*:}"
          done
          docker buildx imagetools create -t "$image" "$image-amd64" "$image-arm64"
