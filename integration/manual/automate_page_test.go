package manual

import (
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
	shelltest.NeedPrograms(t, "ssh-keygen", "curl", "jq", "python3")
	r := readerWithDev(t)
	const page = "docs/how-to/automate.md"
	for _, name := range []string{"revoke.py", "workflow.yml"} {
		code := repo.ReadFile(t, "examples/automate/"+name)
		if !strings.Contains(repo.ReadFile(t, page), "](../../examples/automate/"+name+")") {
			t.Errorf("the page does not link to %s", name)
		}
		r.writeFile(name, []byte(code))
	}
	r.followPage(page)
	checkJobDeploysOnlyWhatIsInForce(r)
	checkPythonRevokesOnlyUnusedBuilds(r)
}

// checkJobDeploysOnlyWhatIsInForce runs the workflow's last step, which has no key.
func checkJobDeploysOnlyWhatIsInForce(r *pageReader) {
	steps := strings.Split(string(r.readFile("workflow.yml")), "run: |\n")
	r.writeFile("job.sh", []byte(steps[len(steps)-1]))
	const job = "bash -e job.sh"
	r.runCommand(job, "^Deploying")
	r.runCommand(`claviger key derive --machine laptop --image orders --name db --purpose aes-256 --policy "$(claviger policy show acme/orders --constraint)"`, "^key ")

	r.runCommand("echo '  - {name: v1.5.0, sgx: {enclave: " + strings.Repeat("e", 64) + "}}' >>policies/orders.yaml")
	r.runCommand(job, "^Not deploying")
	r.runCommand("! claviger policy apply policies --key alice", "1 waiting")
	r.runCommand(job, "^Not deploying")
	r.runCommand("claviger policy apply policies --key carol", "1 applied")
	r.runCommand(job, "^Deploying")

	r.runCommand("claviger policy revoke acme/orders v1.5.0 --key alice --key bob")
	r.runCommand("! "+job, "1 failed") // the file would restore the build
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
	r.runCommand("claviger policy allow acme/shop --bring-back --key alice --key bob $BUILD")
	r.runCommand("! python3 revoke.py alice.sock acme/shop $BUILD", "^LOSES access")
}
