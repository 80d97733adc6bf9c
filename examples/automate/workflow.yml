name: policies
on:
  push:
    branches: [main]
  workflow_dispatch: # start it again when the approvers have signed
concurrency:
  group: policies # one deployment at a time
jobs:
  apply:
    runs-on: ubuntu-24.04 # the runner must be able to reach the key nodes
    timeout-minutes: 20
    permissions:
      contents: read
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
      - name: Deploy if the policies are in force
        env:
          CLAVIGER_CLUSTER: cluster.json
        run: |
          status=0
          claviger policy apply policies || status=$?
          case $status in
          0) echo "Deploying." ;; # put your deployment here
          4) echo "Not deploying: run this job again when the approvers have signed." ;;
          *) exit "$status" ;;
          esac
