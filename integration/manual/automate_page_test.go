package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// readerWithDev returns a reader in an empty folder where 'claviger dev' runs.
func readerWithDev(t *testing.T) *pageReader {
	t.Helper()
	r := newPageReader(t, readerEnvironment(commandsOfThePages(t)))
	r.starts("claviger dev", "Interrupt to stop")
	return r
}

// TestAutomatePage follows docs/how-to/automate.md, and then tries the cases that the page only describes.
func TestAutomatePage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen", "curl", "jq", "python3")
	r := readerWithDev(t)
	const page = "docs/how-to/automate.md"
	for _, name := range []string{"revoke.py", "ci-job.sh"} {
		code := repo.ReadFile(t, "examples/automate/"+name)
		if !strings.Contains(repo.ReadFile(t, page), "\n"+code+"```") {
			t.Errorf("the page does not show %s as it is", name)
		}
		r.write(name, []byte(code))
	}
	r.followPage(page)
	checkPythonRevokesOnlyUnusedBuilds(r)
	checkCIKeyCanOnlyPropose(t, r)
	r.types("! sh ci-job.sh", "1 failed") // its file would restore the CI key
}

func checkPythonRevokesOnlyUnusedBuilds(r *pageReader) {
	unused := "C:" + strings.Repeat("d", 64)
	r.types("! python3 revoke.py alice.sock acme/shop "+unused, "^not_listed: ")
	r.types("claviger policy allow acme/shop --key alice --key bob " + unused)
	r.types("python3 revoke.py alice.sock acme/shop "+unused, "^waiting$")
	r.types("python3 revoke.py bob.sock acme/shop "+unused, "^applied$")
	r.types("claviger policy allow acme/shop --key alice --key bob $BUILD")
	r.types("! python3 revoke.py alice.sock acme/shop $BUILD", "^LOSES access")
}

// checkCIKeyCanOnlyPropose checks that a stolen CI key can neither change the policy or its secrets, nor prevent its own removal.
func checkCIKeyCanOnlyPropose(t *testing.T, r *pageReader) {
	const derive = `claviger key derive --machine laptop --name db --purpose aes-256 --constraint "$(claviger policy show acme/orders --constraint)" --image `
	r.types(derive+"orders", "^key ")
	const show = "claviger policy show acme/orders --document 2>/dev/null"
	document := r.types(show)

	// Signing twice does not count twice.
	ownBuild := "C:" + strings.Repeat("e", 64)
	first := r.proposes("claviger policy allow acme/orders " + ownBuild + " --key ci")
	r.types("claviger policy approve acme/orders --proposal " + first + " --key ci || true")
	r.types("claviger policy approve acme/orders --proposal "+first+" --key alice", "Approvals still needed: 1")

	// The current threshold decides about a document that would put CI in charge. That proposal replaces the first.
	r.types("claviger policy new acme/orders --approver ci.pub --threshold 1 >takeover.yaml")
	takeover := r.proposes("claviger policy propose takeover.yaml --key ci")
	r.types("! claviger policy approve acme/orders --proposal " + first + " --key bob")
	r.types("! claviger secret put acme/orders/db --file takeover.yaml --key ci", "approv")
	if now := r.types(show); now != document {
		t.Fatalf("the CI key has changed the policy:\n%s", now)
	}

	// The other approvers can remove the CI key, even if it rejects their proposal.
	r.types("claviger policy new acme/orders --threshold 3 --approver alice.pub --approver bob.pub --approver carol.pub --approver dave.pub >people.yaml")
	removal := r.proposes("claviger policy propose people.yaml --key alice")
	r.types("claviger policy reject acme/orders --proposal " + removal + " --key ci")
	r.types("claviger policy approve acme/orders --proposal "+removal+" --key bob", "Approvals still needed: 1")
	r.types("claviger policy approve acme/orders --proposal "+removal+" --key carol", "The change has been applied")
	r.types("! claviger policy approve acme/orders --proposal " + takeover + " --key dave")
	r.types("! claviger policy allow acme/orders " + ownBuild + " --key ci")
}

// openProposal runs a command that opens a proposal with one of three signatures, and returns the proposal's hash.
func (r *pageReader) proposes(command string) string {
	r.t.Helper()
	out := r.types(command)
	found := regexp.MustCompile(`Approvals still needed: 2\. .* --proposal ([0-9a-f]{64})`).FindStringSubmatch(out)
	if found == nil {
		r.t.Fatalf("%s has opened no proposal that needs two more approvals:\n%s", command, out)
	}
	return found[1]
}
