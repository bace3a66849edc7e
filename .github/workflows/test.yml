# Runs the README's two commands, and some checks that need no other servers.
# .ci/run has all checks.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: "**/go.sum"
      - run: go run ./examples/server -demo -once
      - run: go test -short work

  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [programs, stored, short-race]
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for the promised commits
      # Each stage compiles other code, so it needs a cache of its own.
      - run: echo ${{ matrix.stage }} >stage.txt
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: |
            **/go.sum
            stage.txt
      - run: .ci/run ${{ matrix.stage }}

  lint:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # govulncheck also reports faults of Go itself
          cache-dependency-path: |
            **/go.sum
            .ci/lint
      - run: .ci/lint
      # hosts/jackal is left out, because it keeps the old version of gRPC that
      # jackal requires.
      - run: go list work | grep -v /hosts/jackal | xargs go run golang.org/x/vuln/cmd/govulncheck@v1.11.0
