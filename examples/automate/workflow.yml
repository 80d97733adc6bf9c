name: policies
on:
  push:
    branches: [main]
  workflow_dispatch: # start it again when the approvers have signed
concurrency:
  group: policies # one job at a time
  cancel-in-progress: false # a cancelled job would not save its journal
jobs:
  apply:
    runs-on: ubuntu-24.04 # the runner must be able to reach the key nodes
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write # for the branch ci-journal
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - name: Install claviger
        env:
          URL: ${{ vars.CLAVIGER_URL }}
          SHA256: ${{ vars.CLAVIGER_SHA256 }}
        run: |
          curl -fsSL "$URL" -o "$RUNNER_TEMP/claviger"
          echo "$SHA256  $RUNNER_TEMP/claviger" | sha256sum -c
          sudo install "$RUNNER_TEMP/claviger" /usr/local/bin/
      - name: Propose, and deploy
        env:
          CI_KEY: ${{ secrets.CI_KEY }}
          CLAVIGER_CLUSTER: cluster.json
        run: sh ci-job.sh
