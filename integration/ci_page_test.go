package integration

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// readerWithDev returns a reader in an empty folder where 'claviger dev' runs.
func readerWithDev(t *testing.T) *pageReader {
	t.Helper()
	r := newPageReader(t, readerEnvironment(filepath.Dir(binary(t, "claviger"))))
	r.starts("claviger dev", "Interrupt to stop")
	return r
}

// TestCIKeyCanOnlyPropose follows docs/how-to/ci.md, and then uses the CI key as a thief would.
func TestCIKeyCanOnlyPropose(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	needPrograms(t, "ssh-keygen")
	r := readerWithDev(t)
	r.followPage("docs/how-to/ci.md")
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
	r.types("! claviger secret put acme/orders/db --file orders.yaml --key ci", "approv")
	if now := r.types(show); now != document {
		t.Fatalf("the CI key has changed the policy:\n%s", now)
	}

	// People can remove the key although CI rejects that.
	r.types("claviger policy new acme/orders --threshold 3 --approver alice.pub --approver bob.pub --approver carol.pub --approver dave.pub >people.yaml")
	removal := r.proposes("claviger policy propose people.yaml --key alice")
	r.types("claviger policy reject acme/orders --proposal " + removal + " --key ci")
	r.types("claviger policy approve acme/orders --proposal "+removal+" --key bob", "Approvals still needed: 1")
	r.types("claviger policy approve acme/orders --proposal "+removal+" --key carol", "The change has been applied")
	r.types("! claviger policy approve acme/orders --proposal " + takeover + " --key dave")
	r.types("! claviger policy allow acme/orders " + ownBuild + " --key ci")
}

// proposes runs a command that opens a proposal with one of three signatures, and returns the proposal's hash.
func (r *pageReader) proposes(command string) string {
	r.t.Helper()
	out := r.types(command)
	found := regexp.MustCompile(`Approvals still needed: 2\. .* --proposal ([0-9a-f]{64})`).FindStringSubmatch(out)
	if found == nil {
		r.t.Fatalf("%s has opened no proposal that needs two more approvals:\n%s", command, out)
	}
	return found[1]
}
