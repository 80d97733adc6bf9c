package manual

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// upgradeReader follows "From 0.14.0" in UPGRADING.md. It takes the page's code blocks in their order, and leaves none out.
// It adds --yes, the simulator's flags, and the names and values that the page leaves to the reader.
type upgradeReader struct {
	*upgradeSite
	blocks []string // those that are still ahead

	// Notes that a step takes for a later one.
	ids            map[string]string // by machine
	firmwareDate   string
	weakConstraint string
	applyPolicies  string
}

// TestUpgradeFrom0140 upgrades a cluster with the real programs of both releases. After each step, every workload must have its data.
// With -v it prints the transcript.
func TestUpgradeFrom0140(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "ssh-keygen", "cryptsetup", "openssl", "python3", "git")
	_, section, _ := strings.Cut(repo.ReadFile(t, "UPGRADING.md"), "\n## From 0.14.0\n")
	section, _, _ = strings.Cut(section, "\n## ")
	r := &upgradeReader{upgradeSite: newUpgradeSite(t), blocks: markdowntest.Code(section), ids: map[string]string{}}
	defer func() { t.Log("\n", &r.transcript) }()
	r.bootstrap()
	r.createWorkloads()

	steps := []func(){
		r.updateCommands, r.checkMachines, r.correctWeakEntries, r.createMissingPolicy, r.listMachinesAndExceptions, r.upgradeNodes,
		r.handOver, r.replaceWorkloads, r.revokeAndRotate, r.reencryptAndDisable, r.endExceptions,
	}
	if headings := strings.Count(section, "\n### "); headings != len(steps) {
		t.Fatalf("the page has %d steps, and the test has %d", headings, len(steps))
	}
	for i, step := range steps {
		fmt.Fprintf(&r.transcript, "# Step %d\n", i+1)
		step()
		r.checkData()
		if t.Failed() {
			t.Fatalf("step %d has failed", i+1)
		}
	}
	if len(r.blocks) > 0 {
		t.Fatalf("the test has not followed these blocks of the page: %q", r.blocks)
	}
	r.checkRefusals()
	r.checkRestoreClosesPolicies()
}

var clusterApply = regexp.MustCompile(`(?m)^claviger cluster apply .*`)

// nextBlock returns the page's next code block, which must contain the text.
func (r *upgradeReader) nextBlock(text string) string {
	r.t.Helper()
	if len(r.blocks) == 0 || !strings.Contains(r.blocks[0], text) {
		r.t.Fatalf("want a block with %q next, but the page continues with %q", text, r.blocks)
	}
	block := r.blocks[0]
	r.blocks = r.blocks[1:]
	return clusterApply.ReplaceAllString(block, "$0 --yes")
}

// runFor runs a block for a workload's policy, with the variables that the page explains.
func (r *upgradeReader) runFor(w upgradeWorkload, block string, patterns ...string) string {
	r.t.Helper()
	for variable, version := range map[string]string{"$OLD_BUILD": oldImage, "$NEW_BUILD": newImage} {
		if strings.Contains(block, variable) {
			block = strings.ReplaceAll(block, variable, r.buildOf(w.inVersion(version)))
		}
	}
	return r.runCommand("set -e\n"+strings.ReplaceAll(block, "acme/orders", w.policy()), patterns...)
}

func (r *upgradeReader) workloads() []upgradeWorkload {
	return []upgradeWorkload{r.ledger, r.notes, r.host, r.counter}
}

func (r *upgradeReader) updateCommands() {
	r.useCommandsOf(newImage)
	export, snapshot, _ := strings.Cut(r.nextBlock("cluster snapshot"), "\n")
	r.typeCommand(export, "")
	r.runCommand(snapshot)
	r.runJob("^Deploying")
}

func (r *upgradeReader) checkMachines() {
	here := strings.TrimSpace(r.nextBlock("claviger here"))
	const id = `^id of machine +(\w{64})$`
	for _, machine := range []string{"kds-a", "kds-b", "kds-c", r.ledger.machine} {
		out := r.runCommand(here + " --kind tdx --image probe --machine " + machine)
		r.ids[machine] = r.find(id, out)
		if strings.Contains(out, "overdue") {
			r.t.Errorf("%s has current firmware, but is called overdue:\n%s", machine, out)
		}
	}
	out := r.runCommand(here + r.counter.flags())
	if err := compareOutput(allowOtherLines(r.nextBlock("overdue")), out, nil); err != nil {
		r.t.Error(err)
	}
	r.ids[r.counter.machine] = r.find(id, out)
	r.firmwareDate = r.find(`^overdue .* (\S+)$`, out)
}

func (r *upgradeReader) correctWeakEntries() {
	show := r.nextBlock("policy show")
	for _, w := range []upgradeWorkload{r.host, r.counter} {
		if out := r.runFor(w, show); strings.Contains(out, "WEAK") {
			r.t.Errorf("%s and the node policy have all registers, but something is marked:\n%s", w.policy(), out)
		}
	}
	r.runFor(r.notes, show, "WEAK")
	r.editFile("orders.yaml", `rtmr1: `, "rtmr0: "+r.find(`RTMR0:(\w+)`, r.buildOf(r.notes))+r.find(`(, |\n +)rtmr1: `, string(r.readFile("orders.yaml")))+"rtmr1: ")
	r.runFor(r.notes, r.nextBlock("policy propose"), "has been applied")
	r.applyPolicies = r.nextBlock("policy apply")
	r.runCommand(r.applyPolicies, "1 unchanged")
}

func (r *upgradeReader) createMissingPolicy() {
	r.runCommand(r.readLedger(r.ledger), "has no policy")
	r.weakConstraint = withoutRTMR0(r.buildOf(r.ledger)) + " SEC:STALE"
	r.runFor(r.ledger, r.nextBlock("policy new"), "The policy exists")
}

// replaceSection replaces a section of cluster.yaml by the lines.
func (r *upgradeReader) replaceSection(key, lines string) {
	r.t.Helper()
	r.editFile("production/cluster.yaml", `^`+key+`:.*\n(?: .*\n)*`, lines)
}

func (r *upgradeReader) listMachinesAndExceptions() {
	r.replaceSection("machines", texttest.ReplaceOnce(r.t, r.nextBlock("machines:"),
		"6842c40f…", r.ids["kds-a"], "1d07b3aa…", r.ids["kds-b"], "93f1c5e2…", r.ids["kds-c"],
		"c0a4e719…", r.ids[r.ledger.machine], "5be82d60…", r.ids[r.counter.machine],
		"2025-05-14", r.firmwareDate, "TD:… RTMR1:… RTMR2:… SEC:STALE", r.weakConstraint,
	))
}

const (
	waitsForOperator = "Waiting for signatures"
	matchesFile      = "matches cluster.yaml"
)

func (r *upgradeReader) upgradeNodes() {
	r.writeFile("production/registers.json", []byte(r.measure(upgradeWorkload{image: "clavigerd", machine: "builder", version: newImage})))
	turns := strings.Split(strings.TrimSpace(r.nextBlock("cluster apply")), "\n")
	for _, turn := range turns[:len(turns)-1] {
		r.find(waitsForOperator, r.applyAndRestart(turn))
	}
	r.runCommand("! claviger cluster status --check", "degraded", "THE UPGRADE IS NOT COMPLETE")
	r.find(matchesFile, r.applyAndRestart(turns[len(turns)-1]))
	r.runCommand("claviger cluster status --check --json", `"level": ?21\b`)
	r.runCommand("PATH="+r.programs[oldImage]+":$PATH CI_KEY=$(cat ci) sh ci-job.sh", "^Deploying") // a pipeline that was overlooked
}

var restartRequest = regexp.MustCompile(`restart (?:node|function host) (\w+) at \S+ now`)

// applyAndRestart runs 'cluster apply', and boots each machine with the new image when the command asks for that. It checks the data
// before each restart, so also while the nodes run different releases.
func (r *upgradeReader) applyAndRestart(command string) (output string) {
	r.t.Helper()
	apply := r.startInBackground(command)
	for restarts := 0; ; restarts++ {
		var requests [][]string
		harness.Eventually(r.t, func() error {
			hasEnded := !apply.Lives()
			requests = restartRequest.FindAllStringSubmatch(apply.Output(), -1)
			if len(requests) == restarts && !hasEnded {
				return fmt.Errorf("%s neither ends nor asks for a restart:\n%s", command, apply.Output())
			}
			return nil
		})
		if len(requests) == restarts {
			break
		}
		r.checkData()
		r.boot(requests[restarts][1], newImage)
	}
	if err := apply.Wait(); err != nil {
		r.t.Fatalf("%s: %v\n%s", command, err, apply.Output())
	}
	fmt.Fprintf(&r.transcript, "(the output of %s)\n%s\n", command, apply.Output())
	return apply.Output()
}

func (r *upgradeReader) handOver() {
	offer := texttest.ReplaceOnce(r.t, r.nextBlock("run-key handover"), "claviger ", "", "POLICY:<id>\n", r.policyID(r.ledger))
	r.runCommand(r.commandIn(r.ledger, offer))
	list, sign, _ := strings.Cut(r.nextBlock("key handover"), "\n")
	r.runCommand("OFFER="+r.find(`--offer (\w{64})`, r.runCommand(list))+"\n"+sign, "has been applied")
}

// changePolicyInGit lets the counter's file allow exactly these versions of its image, and has the change signed.
func (r *upgradeReader) changePolicyInGit(versions ...string) {
	command := "claviger policy new acme/counter --approver alice.pub --approver bob.pub --approver ci.pub --threshold 2"
	for _, version := range versions {
		command += " --allow '" + r.buildOf(r.counter.inVersion(version)) + "'"
	}
	r.runCommand(command + " >policies/counter.yaml")
	r.mergePolicies()
	r.runJob("^Not deploying")
	r.runCommand(r.applyPolicies, "1 applied")
	r.runJob("^Deploying")
}

func (r *upgradeReader) replaceWorkloads() {
	r.runCommand(r.nextBlock("--pin"))
	allow := r.nextBlock("policy allow")
	for _, w := range []upgradeWorkload{r.ledger, r.notes, r.host} {
		r.runFor(w, allow, "has been applied")
	}
	r.changePolicyInGit(oldImage, newImage)

	r.writeFile("production/functions.json", []byte(r.measure(r.host.inVersion(newImage))))
	r.find(matchesFile, r.applyAndRestart(r.nextBlock("cluster apply")))
	if r.host.version != newImage {
		r.t.Fatal("cluster apply has not asked for a restart of the function host")
	}
	r.ledger.version = newImage
	r.ledgerKey = " --policy acme/ledger --key db=db.key,format=hex,version=1,record=$PWD/key.record"
	r.notes.version = newImage
	r.counter.version = newImage
}

func (r *upgradeReader) revokeAndRotate() {
	revoke := r.nextBlock("policy revoke")
	for _, w := range []upgradeWorkload{r.ledger, r.notes, r.host} {
		r.runFor(w, revoke, "has been applied")
	}
	r.changePolicyInGit(newImage)
	r.checkData() // which reads the state
	rotate := r.nextBlock("key rotate")
	for _, w := range r.workloads() {
		r.runFor(w, rotate, "creates key version 2")
	}
}

func (r *upgradeReader) reencryptAndDisable() {
	r.runCommand("mv disk.img previous.img && truncate -s 20M disk.img && " + r.openDisk(r.notes, "--no-integrity-unsafe --previous previous.img disk.img"))
	earlierKey := r.volumeKey
	r.volumeKey = string(r.readFile("disk.img.key"))
	if r.volumeKey == earlierKey {
		r.t.Error("the new disk has the volume key of the earlier one")
	}
	r.runCommand(r.commandIn(r.ledger, "run") + r.ledgerKey + " --key db=new.key,format=hex,version=2 -- bash -o pipefail -c '" +
		cipherWith("db.key") + " -d <ledger.enc | " + cipherWith("new.key") + " >next.enc' && mv next.enc ledger.enc && rm key.record")
	r.ledgerKey = strings.Replace(r.ledgerKey, "version=1", "version=2", 1)
	r.checkData() // which updates the state

	inventory := r.nextBlock("key inventory")
	harness.Eventually(r.t, func() error {
		out := r.runFor(r.host, inventory, `^version 2 `)
		if first, _, _ := strings.Cut(out, "\nversion 2 "); strings.Contains(first, "needed by") {
			return fmt.Errorf("the function host still needs the first version:\n%s", out)
		}
		return nil
	})
	disable := r.nextBlock("key disable")
	for _, w := range r.workloads() {
		r.runFor(w, disable, "has been applied")
	}
	r.boot("fn", newImage) // a running host could serve from memory
	harness.Await(r.t, r.daemons["fn"], "msg=ready")
}

func (r *upgradeReader) endExceptions() {
	r.counter.isOutdated = false
	r.checkData() // which restarts the workload on its updated machine
	r.replaceSection("exceptions", r.nextBlock("exceptions: {}"))
	r.runCommand("set -e\n"+r.nextBlock("cluster status --check"), waitsForOperator, matchesFile, "^verdict +Healthy")
}

// checkRefusals tries what 0.14.0 has allowed.
func (r *upgradeReader) checkRefusals() {
	const derive = "! claviger key derive --name probe --purpose aes-256 --timeout 20s"
	r.runCommand(derive+r.ledger.inVersion(oldImage).flags(), "refuses keys without a policy")
	for _, w := range r.workloads() {
		underPolicy := derive + " --key-version 2 --policy " + w.policy()
		r.runCommand(underPolicy+w.inVersion(oldImage).flags(), "was revoked")
		r.runCommand(derive+" --key-version 1 --policy "+w.policy()+w.flags(), "disabled")
		if out := r.runCommand("claviger cluster status && claviger policy show " + w.policy()); strings.Contains(out, "WEAK") {
			r.t.Errorf("something is still weak:\n%s", out)
		}
	}
	const ofCounter = derive + " --key-version 2 --policy acme/counter"
	outdated := r.counter
	outdated.isOutdated = true
	r.runCommand(ofCounter+outdated.flags(), "overdue")
	unlisted := r.counter
	unlisted.machine = "unlisted"
	r.runCommand(ofCounter+unlisted.flags(), "unlisted machine")

	r.runCommand("! "+r.openDisk(r.notes, "--timeout 5s previous.img"), "disabled")
	r.runCommand("mv counter.state newest.state && cp first.state counter.state && ! "+r.countOnce(r.counter), "disabled")
	r.runCommand("mv newest.state counter.state")
}

// checkRestoreClosesPolicies cuts the power. The approvers then repair with journals that 0.14.0 has begun.
func (r *upgradeReader) checkRestoreClosesPolicies() {
	for _, daemon := range r.daemons {
		daemon.Kill()
	}
	for _, slot := range []string{"a", "b", "c"} {
		r.boot(slot, newImage)
	}
	r.boot("fn", newImage)
	r.runCommand("claviger cluster restore production after-upgrade.zip --key alice.key --key bob.key --share-key alice-share.key --share-key bob-share.key --yes", "RESTORED")
	r.runCommand("! claviger key derive --name probe --purpose aes-256 --timeout 5s --key-version 2 --generation 1 --policy acme/notes"+r.notes.flags(), "closed")
	r.runCommand("claviger repair --key alice; test $? = 4")
	r.runCommand("claviger repair --key bob")
	harness.Await(r.t, r.daemons["fn"], "msg=ready")
	r.checkData()
}
