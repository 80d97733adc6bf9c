name: CI

on:
  push:
    branches: [main]
    tags: ['v*']
  pull_request:
  schedule:
    - cron: '17 3 * * 1'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: .ci/${{ matrix.script }}
    strategy:
      fail-fast: false
      matrix:
        # Every commit gets .ci/run. Tags, the weekly run and a run by hand also get .ci/release.
        script: ${{ fromJSON((github.event_name == 'pull_request' || github.event_name == 'push' && github.ref_type == 'branch') && '["run"]' || '["run", "release"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.script == 'run' && 45 || 180 }}
    container:
      # The scripts install Debian's packages. Tests make namespaces and mounts, and leave children for an init process.
      image: golang:1.26-bookworm
      options: --privileged --init
    env:
      GOTOOLCHAIN: auto # deploy/release names its compiler
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - run: git config --global --add safe.directory '*'
      - run: bash ".ci/$SCRIPT"
        env:
          SCRIPT: ${{ matrix.script }}
