# All three doors of one agent, through a kill, a deletion and a build that is shut out.
memory=$(mktemp -d /dev/shm/claviger-test-XXXXXX)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$memory"' EXIT
files=$memory/files
doors=(--machine m1 --image shop --policy "$POLICY" --files "$files" --files-signal USR1:program.pid --spiffe "$memory/spiffe.sock")

# workload METHOD calls the Workload API with curl, for a second.
workload() {
  printf '\0\0\0\0\0' | curl -siN -m 1 --http2-prior-knowledge --unix-socket "$memory/spiffe.sock" -H 'Content-Type: application/grpc' \
    -H 'workload.spiffe.io: true' --data-binary @- "http://agent/SpiffeWorkloadAPI/$1" | tr -cd '[:print:]\n' || true
}

stop "$AGENT"
refused 'is not in memory' claviger agent "${doors[@]}" --files /proc/files
start_agent "${doors[@]}"
soon says 'spiffe://[0-9a-f]+\.claviger/acme/shop' workload FetchX509SVID
says hunter2 cat "$files/secrets/db"
claviger certificate bundle --out ca.pem
says OK openssl verify -CAfile ca.pem "$files/tls/cert.pem"
echo "PASSED: files and socket"

bash -c 'trap "echo signal >>signals" USR1; umask 022; echo $$ >program.pid; while sleep 0.1; do :; done' &
soon test -s program.pid
kill -9 "$AGENT"
wait "$AGENT" || true
start_agent "${doors[@]}"
soon says acme/shop workload FetchX509SVID
soon test -s signals
echo "PASSED: a start after a kill takes socket and directory over, and signals the program"

rm signals
printf 'sk_live_1\n' >key.txt
claviger secret put acme/shop/pay/key --file key.txt --key alice
claviger secret delete acme/shop/db --key alice
soon cmp "$files/secrets/pay/key" key.txt
soon test ! -e "$files/secrets/db"
soon test -s signals
echo "PASSED: a new secret and a deletion"

claviger sim quote --kind tdx --machine m1 --image shop --image-version 2 --out next.bin
claviger policy new acme/shop --approver alice.pub --from-quote next.bin >policy.yaml
claviger policy propose policy.yaml --key alice
soon says 'grpc-status: 7' workload FetchX509SVID
soon test ! -e "$files/secrets/pay/key"
soon test ! -e "$files/.claviger/tls"
says '^lock$' find "$files" ! -type d ! -name 'program-*' -printf '%f'
echo "PASSED: a build that is shut out has no files and no identity"
