package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const verifyWithJose = `import { readFileSync } from 'node:fs';
import { calculateJwkThumbprint, createLocalJWKSet, jwtVerify } from %q;
const set = JSON.parse(readFileSync('receipts.jwks', 'utf8'));
for (const key of set.keys) {
	if (key.kid !== await calculateJwkThumbprint(key)) throw new Error('a kid is not the thumbprint');
}
const { payload } = await jwtVerify(readFileSync(0, 'utf8'), createLocalJWKSet(set));
console.log('order', payload.order);`

// TestKeyPairsGuide follows the guide, and then uses age, PyJWT and jose before and after a rotation.
func TestKeyPairsGuide(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "age", "curl", "node", debianPython)
	jose, err := filepath.Abs(repo.TypeScriptClient + "/node_modules/jose/dist/webapi/index.js")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(jose); err != nil {
		t.Skip("SKIPPED: the JWT library of this example is not installed: run 'npm ci' in clients/typescript")
	}
	const guide = "docs/how-to/key-pairs.md"
	r := readerWithDev(t)
	r.writeFile("call.sh", []byte(markdowntest.First(t, repo.ReadFile(t, guide), "sh")))
	r.writeFile("verify.py", []byte(markdowntest.First(t, repo.ReadFile(t, guide), "python")))
	r.writeFile("verify.mjs", fmt.Appendf(nil, verifyWithJose, jose))
	r.adapt = strings.NewReplacer("$ python3 ", "$ "+debianPython+" ")
	r.followPage(guide)

	const (
		call     = ordersAgent + "-- sh call.sh "
		approver = " --key claviger-dev/dev-approver"
		fetchSet = "claviger key public $POLICY/orders/receipts --jwks >receipts.jwks"
	)
	verifies := func(file string) {
		r.runCommand(debianPython+" verify.py <"+file, "'order': 7")
		r.runCommand("node verify.mjs <"+file, "order 7")
	}
	doesNotVerify := func(file string) {
		r.runCommand("! "+debianPython+" verify.py <"+file, "no key for kid")
		r.runCommand("! node verify.mjs <"+file, "JWKSNoMatchingKey")
	}
	verifies("receipt.jwt")

	r.runCommand("claviger key rotate dev/orders" + approver)
	r.runCommand(`printf '{"order": 7}' | ` + call + "sign/orders/receipts >new.jwt")
	r.runCommand(`echo 'a table' | age -r "$(claviger key public $POLICY/orders/inbox --age)" >new.age`)
	r.runCommand(call+"decrypt/orders/inbox <order.age", "two chairs")
	r.runCommand(call+"'identity/orders/inbox?version=1' </dev/null | age -d -i - order.age", "two chairs")
	doesNotVerify("new.jwt")
	r.runCommand(fetchSet)
	verifies("receipt.jwt")
	verifies("new.jwt")

	r.runCommand("claviger key disable dev/orders --key-version 1" + approver)
	r.runCommand(call+"decrypt/orders/inbox <new.age", "a table")
	r.runCommand("! "+call+"decrypt/orders/inbox <order.age", `"foreign"`)
	r.runCommand(fetchSet)
	doesNotVerify("receipt.jwt")
	verifies("new.jwt")

	r.runCommand("! claviger key public $POLICY/orders/inbox", "either --age or --jwks")
	r.runCommand("! claviger key public --jwks", "specify an address")
	r.runCommand("! claviger key public $POLICY/orders/inbox --age --key-version 1", "--key-version does not apply")
	r.runCommand("! claviger key public $POLICY/inbox --age", "write POLICY:<id>/NAME/KEY")
	r.runCommand("! claviger key public POLICY:"+strings.Repeat("1", 64)+"/orders/inbox --age", "does not have the address's policy")
}
