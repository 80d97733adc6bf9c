//go:build linux

package lifecycle

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// devOnAWS is a script that runs the agent and an app on both AWS platforms, NitroTPM and Nitro Enclaves. Their data must survive a
// firmware update and a restart of the cluster.
const devOnAWS = `trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
await() { until grep -qs "$1" "$2"; do kill -0 $! || { cat "$2"; exit 1; }; sleep 0.1; done; }
start_dev() {
  rm -f dev.log
  claviger dev --public 127.0.0.1:0 --functions 127.0.0.1:0 "$@" >dev.log 2>&1 &
  DEV=$!
  await 'Interrupt to stop' dev.log
}
vault() { curl -fsS -H "X-Vault-Token: $(cat $kind.token)" "http://$AGENT/v1/$1" "${@:2}"; }
call_app() {
  rm -f app.log
  CLAVIGER_SIM_KIND=$kind CLAVIGER_MACHINE=$kind CLAVIGER_DATA=data-$kind CLAVIGER_LISTEN=$APP DIARY_NAME=$kind DIARY_POLICY=$POLICY diary >app.log 2>&1 &
  await msg=listening app.log
  echo "$kind app: $(claviger app call $kind "$@" --url http://$APP --policy $POLICY --as $kind.sender)"
  kill $!; wait $!
}

start_dev
claviger key derive --kind nitro --machine m --image orders --name db --purpose aes-256 2>&1 || echo 'refused at first'
kill $DEV; wait $DEV
start_dev --aws
cp claviger-dev/cluster.json .
export CLAVIGER_SIM=claviger-dev/world.json
for kind in nitro-tpm nitro; do
  claviger init guest $kind --kind $kind
  POLICY=$(claviger policy show dev/$kind --constraint)
  echo "DB_USER=user-of-$kind" >.env
  claviger secret put dev/$kind/db --env-file .env --key claviger-dev/dev-approver
  claviger agent --kind $kind --machine $kind --image $kind --policy $POLICY --vault $AGENT --vault-token-file $kind.token &
  await . $kind.token
  vault secret/data/db
  vault transit/encrypt/cards -d '{"plaintext":"NDExMQ=="}' | grep -o '"ciphertext":"[^"]*"' >$kind.sealed
  kill $!; wait $!
  call_app write "0 entry-of-$kind"
done
claviger run --kind nitro --machine m --image nitro-tpm --policy $(claviger policy show dev/nitro-tpm --constraint) --key db=k -- true 2>&1 || echo 'other kind refused'

claviger sim firmware nitro-tpm other-nitro-tpm # the nodes of dev are TDX guests
kill $DEV; wait $DEV
start_dev --aws
for kind in nitro-tpm nitro; do
  POLICY=$(claviger policy show dev/$kind --constraint)
  rm $kind.token
  claviger agent --kind $kind --machine other-$kind --image $kind --policy $POLICY --vault $AGENT --vault-token-file $kind.token &
  await . $kind.token
  echo "$kind agent: $(vault transit/decrypt/cards -d "{$(cat $kind.sealed)}" | grep -o '"plaintext":"[^"]*"')"
  kill $!; wait $!
  call_app read all
done
`

// TestDevOnAWS checks that a developer can try both AWS platforms with 'claviger dev --aws', without an AWS account.
func TestDevOnAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	needPrograms(t)
	out := shelltest.Run(t, t.TempDir(), "AGENT="+harness.Address(t)+" APP="+harness.Address(t)+"\n"+devOnAWS)
	wanted := []string{"claviger cluster aws --allow", "refused at first\n", "other kind refused\n"}
	for _, kind := range []string{"nitro-tpm", "nitro"} {
		wanted = append(wanted, `"user-of-`+kind+`"`, kind+` agent: "plaintext":"NDExMQ=="`, kind+" app: entry-of-"+kind+"\n")
	}
	for _, want := range wanted {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
	t.Log(out)
}
