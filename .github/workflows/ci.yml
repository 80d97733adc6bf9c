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
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.select.outputs.jobs }}
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          persist-credentials: false
      - id: select
        shell: bash
        run: |
          case $GITHUB_EVENT_NAME/$GITHUB_REF_TYPE in
            schedule/* | workflow_dispatch/*) when='commit|release|weekly' ;;
            push/tag) when='commit|release' ;;
            *) when=commit ;;
          esac
          jobs=$(sed -nE "s/^($when) //p" .github/jobs.txt | jq -Rnc '[inputs]')
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"

  check:
    name: .ci/${{ matrix.job }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.plan.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ startsWith(matrix.job, 'run ') && 45 || 180 }}
    container:
      # The scripts install Debian's packages. Tests make namespaces and mounts, and leave children for an init process.
      image: golang:1.26-bookworm
      options: --privileged --init
    env:
      GOTOOLCHAIN: auto # deploy/release names its compiler
      RELEASE_TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          fetch-depth: 0 # tests build earlier releases
          persist-credentials: false
      - uses: actions/setup-node@49933ea5288caeca8642d1e84afbd3f7d6820020 # v4.4.0
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7, for Vault, Rust, OpenTofu and the linters
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        if: matrix.job != 'release downloads' # published files must not depend on a cache
        with:
          path: |
            ~/.cache
            /go/pkg/mod
          # The jobs of .ci/release use the first job's entry, to stay within GitHub's limit for caches.
          key: ${{ startsWith(matrix.job, 'run ') && strategy.job-index || '0' }}-${{ hashFiles('go.sum', 'cmd/claviger/internal/fn/download/pin.txt') }}
      - run: git config --global --add safe.directory '*'
      - name: Take Debian's archive as of the commit, so that the files can be rebuilt
        if: matrix.job == 'release downloads'
        run: TZ=UTC git log -1 --format=DEBIAN_SNAPSHOT=%cd --date=format-local:%Y%m%dT%H%M%SZ >>"$GITHUB_ENV"
      - run: echo ".ci/$JOB" | xargs bash
        env:
          JOB: ${{ matrix.job }}
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: matrix.job == 'release downloads' && github.ref_type == 'tag'
        with:
          name: downloads
          path: dist/downloads
          if-no-files-found: error

  upload: # It may write, so it runs no code of the repository.
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      id-token: write # GitHub signs that this workflow has made the files
      attestations: write
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: downloads
          path: downloads
      - uses: actions/attest-build-provenance@e8998f949152b193b063cb0ec769d69d929409be # v2.4.0
        with:
          subject-path: downloads/*
      - run: gh release create "$GITHUB_REF_NAME" downloads/* --verify-tag --notes 'CHANGELOG.md has the changes, and deploy/README.md explains the files.'
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
