# Uploads each pinned Python interpreter, under a tag that follows from its hash. So 'go install' of a commit between releases finds it too.
name: Python interpreter

on:
  push:
    branches: [main]
    paths: [cmd/claviger/internal/fn/download/pin.txt] # GitHub ignores this for tags
    tags: ['v*']
  workflow_dispatch:

permissions: {}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    container: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          persist-credentials: false
      - run: bash .ci/release pin
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: python
          path: dist/python
          if-no-files-found: error

  upload: # It may write, so it runs no code of the repository.
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: python
      - run: |
          name=$(basename claviger-python-*.tar.gz .tar.gz)
          tag=${name#claviger-}
          gh release view "$tag" >/dev/null 2>&1 ||
            gh release create "$tag" "$name.tar.gz" --target "$GITHUB_SHA" --prerelease --notes 'The Python interpreter of functions. claviger downloads it.'
