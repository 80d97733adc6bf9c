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
	r.startServer("claviger dev", "Interrupt to stop")
	return r
}

// TestAutomatePage follows docs/how-to/automate.md, and then tries the cases that the page only describes.
func TestAutomatePage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen", "curl", "jq", "python3", "git")
	r := readerWithDev(t)
	const page = "docs/how-to/automate.md"
	for _, name := range []string{"revoke.py", "ci-job.sh", "workflow.yml"} {
		code := repo.ReadFile(t, "examples/automate/"+name)
		if !strings.Contains(repo.ReadFile(t, page), "](../../examples/automate/"+name+")") {
			t.Errorf("the page does not link to %s", name)
		}
		r.writeFile(name, []byte(code))
	}
	r.followPage(page)
	checkJobKeepsItsJournalAndOrder(r)
	checkPythonRevokesOnlyUnusedBuilds(r)
	checkCIKeyCanOnlyPropose(t, r)
	r.runCommand("! sh ci-job.sh", "1 failed") // its file would restore the CI key
}

func checkJobKeepsItsJournalAndOrder(r *pageReader) {
	r.runCommand("git -C origin.git show ci-journal:ci.journal", "acme/orders")
	r.runCommand(`test "$(git -C origin.git ls-tree --name-only ci-journal)" = ci.journal`) // and not the key
	r.runCommand("git commit -q --allow-empty -m later && git push -q origin main && git checkout -q HEAD~")
	r.runCommand("! sh ci-job.sh", "^Skipped")
	r.runCommand("git checkout -q main && git -C origin.git branch -m ci-journal lost")
	r.runCommand("! sh ci-job.sh", "ci-journal")
	r.runCommand("git -C origin.git branch -m lost ci-journal")
}

// TestRemovePersonPage follows docs/how-to/remove-person.md, and then tries what the removed key could do before.
func TestRemovePersonPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen")
	r := readerWithDev(t)
	r.followPage("docs/how-to/remove-person.md")
	r.runCommand("! claviger secret put acme/shop/db --file dave.pub --key dave", "writer")
	r.runCommand("! claviger key rotate acme/shop --key dave", "approver")
	r.runCommand("claviger policy new acme/own --approver dave.pub >own.yaml")
	r.runCommand("! claviger policy propose own.yaml --key dave", "member")
}

func checkPythonRevokesOnlyUnusedBuilds(r *pageReader) {
	unused := "C:" + strings.Repeat("d", 64)
	r.runCommand("! python3 revoke.py alice.sock acme/shop "+unused, "^not_listed: ")
	r.runCommand("claviger policy allow acme/shop --key alice --key bob " + unused)
	r.runCommand("python3 revoke.py alice.sock acme/shop "+unused, "^waiting$")
	r.runCommand("python3 revoke.py bob.sock acme/shop "+unused, "^applied$")
	r.runCommand("claviger policy allow acme/shop --key alice --key bob $BUILD")
	r.runCommand("! python3 revoke.py alice.sock acme/shop $BUILD", "^LOSES access")
}

// checkCIKeyCanOnlyPropose checks that a stolen CI key can neither change the policy or its secrets, nor prevent its own removal.
func checkCIKeyCanOnlyPropose(t *testing.T, r *pageReader) {
	const derive = `claviger key derive --machine laptop --name db --purpose aes-256 --policy "$(claviger policy show acme/orders --constraint)" --image `
	r.runCommand(derive+"orders", "^key ")
	const show = "claviger policy show acme/orders --document 2>/dev/null"
	document := r.runCommand(show)

	// Signing twice does not count twice.
	ownBuild := "C:" + strings.Repeat("e", 64)
	first := r.openProposal("claviger policy allow acme/orders " + ownBuild + " --key ci")
	r.runCommand("claviger policy approve acme/orders --proposal " + first + " --key ci || true")
	r.runCommand("claviger policy approve acme/orders --proposal "+first+" --key alice", "Approvals still needed: 1")

	// The current threshold decides about a document that would put CI in charge. That proposal replaces the first.
	r.runCommand("claviger policy new acme/orders --approver ci.pub --threshold 1 >takeover.yaml")
	takeover := r.openProposal("claviger policy propose takeover.yaml --key ci")
	r.runCommand("! claviger policy approve acme/orders --proposal " + first + " --key bob")
	r.runCommand("! claviger secret put acme/orders/db --file takeover.yaml --key ci", "approv")
	if now := r.runCommand(show); now != document {
		t.Fatalf("the CI key has changed the policy:\n%s", now)
	}

	// The other approvers can remove the CI key, even if it rejects their proposal.
	r.runCommand("claviger policy new acme/orders --threshold 3 --approver alice.pub --approver bob.pub --approver carol.pub --approver dave.pub >people.yaml")
	removal := r.openProposal("claviger policy propose people.yaml --key alice")
	r.runCommand("claviger policy reject acme/orders --proposal " + removal + " --key ci")
	r.runCommand("claviger policy approve acme/orders --proposal "+removal+" --key bob", "Approvals still needed: 1")
	r.runCommand("claviger policy approve acme/orders --proposal "+removal+" --key carol", "The change has been applied")
	r.runCommand("! claviger policy approve acme/orders --proposal " + takeover + " --key dave")
	r.runCommand("! claviger policy allow acme/orders " + ownBuild + " --key ci")
}

// openProposal runs a command that opens a proposal with one of three signatures, and returns the proposal's hash.
func (r *pageReader) openProposal(command string) string {
	r.t.Helper()
	out := r.runCommand(command)
	found := regexp.MustCompile(`Approvals still needed: 2\. .* --proposal ([0-9a-f]{64})`).FindStringSubmatch(out)
	if found == nil {
		r.t.Fatalf("%s has opened no proposal that needs two more approvals:\n%s", command, out)
	}
	return found[1]
}
