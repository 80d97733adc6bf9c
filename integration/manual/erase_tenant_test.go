package manual

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// useCards seals a card of one tenant with the guide's class, and tries to read it as another tenant and after the erasure.
const useCards = `
import pathlib, secrets
store = {"acme": secrets.token_bytes(32), "other": secrets.token_bytes(32)}
cards = Cards(store)
blob = cards.seal("acme", "7", b"4111 1111 1111 1111")
others = cards.seal("other", "7", b"5555")
assert cards.unseal("acme", "7", blob) == b"4111 1111 1111 1111"
assert store["acme"] not in blob
pathlib.Path("card.blob").write_bytes(blob)
pathlib.Path("tenant.secret").write_bytes(store.pop("acme"))
for name, attempt in {
    "erased": lambda: cards.unseal("acme", "7", blob),
    "sealing": lambda: cards.seal("acme", "8", b""),
    "neighbour": lambda: cards.unseal("other", "7", blob),
    "bare": lambda: cards.keys.unseal(blob, "7"),
}.items():
    try:
        attempt()
    except (LookupError, claviger.Error):
        print(name, "refused")
print("other", cards.unseal("other", "7", others).decode())
`

// TestEraseTenantGuide runs the guide's code on a cluster with recovery shares, and then follows its check with examples/rescue.
func TestEraseTenantGuide(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen", "jq")
	if err := exec.Command(debianPython, "-c", "import cryptography").Run(); err != nil {
		t.Skip("SKIPPED: python3-cryptography is not installed")
	}
	const guide = "docs/how-to/erase-tenant.md"
	env := append(readerEnvironment(commandsOfThePages(t)), "PYTHONPATH="+harness.Checkout("clients/python"), "PYTHONDONTWRITEBYTECODE=1")
	r := newPageReader(t, env)
	for _, name := range []string{"rescue.py", "standards.py"} {
		r.writeFile(name, []byte(repo.ReadFile(t, "examples/rescue/"+name)))
	}
	r.writeFile("cards.py", []byte(markdowntest.First(t, repo.ReadFile(t, guide), "python")+useCards))

	r.runCommand("claviger sim init hardware")
	r.runCommand("mkdir disk && ssh-keygen -q -t ed25519 -N '' -f bob")
	r.variables += "export CLAVIGER_SIM=$PWD/hardware/world.json\n"
	r.startServer(fmt.Sprint("env CLAVIGER_MACHINE=m1 clavigerd-sim --setup disk/node.yaml --door 127.0.0.1:", r.port+101), "management API")
	r.runCommand("claviger cluster operator-key --out alice.key --share-key alice-share.key >alice.txt")
	r.runCommand("claviger here --machine builder --image clavigerd --kind tdx --json >registers.json")
	r.runCommand(fmt.Sprint("claviger cluster init lab --from-nodes --expected registers.json --operator alice.txt --node 127.0.0.1:", r.port+1))
	r.runCommand("claviger cluster apply lab --key alice.key --yes")
	r.variables += "export CLAVIGER_CLUSTER=$PWD/lab\n"
	r.runCommand("claviger cluster team acme --member bob.pub --key alice.key")
	r.runCommand("claviger policy new acme/cards --approver bob.pub >cards.yaml && claviger policy propose cards.yaml --key bob")
	const vm = " --machine vm --kind tdx --image cards "
	r.runCommand(`claviger policy allow acme/cards "$(claviger here` + vm + `--json | jq -r .constraint)" --key bob`)
	r.runCommand("claviger agent"+vm+`--policy "$(claviger policy show acme/cards --constraint)" -- `+debianPython+" cards.py",
		"^erased refused", "^sealing refused", "^neighbour refused", "^bare refused", "^other 5555")

	r.followPage(guide)
}
