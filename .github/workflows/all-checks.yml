# Runs tests/all/run, with a machine for each group. A check that is not run fails its job.
name: all checks

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
  workflow_call:
    inputs:
      artifact:
        description: The artifact whose archive has the program to test
        type: string
        required: true

permissions:
  contents: read

jobs:
  groups:
    runs-on: ubuntu-26.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # `idle` needs a machine that is not shared, and `upstream` needs checkouts of other projects.
      - id: list
        shell: bash
        run: |
          names=$(tests/all/run --list --skip idle --skip upstream | jq -Rnc '[inputs | split("/")[0]] | unique')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  check:
    needs: groups
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.groups.outputs.names) }}
    runs-on: ubuntu-26.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the last release is built from its commit
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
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
      - run: rustup toolchain install
      - if: inputs.artifact
        uses: actions/download-artifact@v8
        with:
          name: ${{ inputs.artifact }}
          path: target/shipped
      - if: inputs.artifact
        run: tar -xzf target/shipped/*.tar.gz -C target/shipped --strip-components=1
      # Root installs tools, and creates network namespaces and file systems.
      - name: Run the checks
        env:
          GROUP: ${{ matrix.group }}
          ARTIFACT: ${{ inputs.artifact }}
        run: >
          sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
          tests/all/run "$GROUP" --install --internet ${ARTIFACT:+--tidelog target/shipped/tidelog}
      - if: always()
        run: cat target/checks/results.md >>"$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.group }}
          path: target/checks/${{ matrix.group }}
          overwrite: true
