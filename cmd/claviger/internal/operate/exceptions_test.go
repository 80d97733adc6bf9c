//go:build unix

package operate

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

const showStatus = "cluster status @production"

func (l *deployment) openWorld() *sim.World {
	world, err := sim.OpenWorld(l.pathOf("world.json"))
	must(l.t, err)
	return world
}

// newLateDeployment returns a deployment whose machines are two years behind, except for the patched ones.
func newLateDeployment(t *testing.T, patched ...string) *deployment {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	world := l.openWorld()
	must(t, world.PublishEvaluation(world.Now().AddDate(0, 0, 360)))
	must(t, world.UpdateFirmware(patched...))
	must(t, world.MoveTo(world.Now().AddDate(2, 0, 0)))
	return l
}

// bootstrap creates a cluster whose nodes need no exception.
func (l *deployment) bootstrap(slots ...string) {
	l.wantOutput(0, "cluster apply", l.initLine(slots...)+" --expected @registers.json")
	l.wantOutput(0, "matches cluster.yaml", signedApply)
}

// setExceptions replaces that section of cluster.yaml with a text.
func (l *deployment) setExceptions(text string) {
	l.editSpec(func(s *clusterspec.Spec) { s.Exceptions = nil })
	l.writeFile("production/cluster.yaml", l.readFile("production/cluster.yaml")+text+"\n")
}

// dateLine returns the line for cluster.yaml that an output has.
func (l *deployment) dateLine(out, role string) string {
	return l.mustMatch(out, `(exceptions: \{firmware: \{`+role+`: \{\w+: [\d-]+\}\}\})`)
}

// withApprover returns the deployment with the approvers' commands, and a team acme whose member is Ann.
func (l *deployment) withApprover() *revokedSite {
	s := &revokedSite{deployment: l}
	s.newSSHKey("ann")
	s.mustRun("cluster team acme --member @ann.pub" + byOperators)
	return s
}

func (s *revokedSite) keyOf(line string) string {
	return s.mustMatch(s.mustRun(line), `(?m)^key +([0-9a-f]{64})$`)
}

func TestProviderThatIsTwoYearsLate(t *testing.T) {
	l := newLateDeployment(t)
	line := l.dateLine(l.wantOutput(0, "OVERDUE", l.initLine("a", "b")+" --expected @registers.json"), exceptions.Nodes)
	l.wantOutput(1, line, signedApply)
	l.vms["a"].wantNoSecrets()
	l.setExceptions("exceptions: {firmware: {nodes: {tdx: 2999-01-01}}}")
	l.wantOutput(2, "is in the future", signedApply)
	l.setExceptions(line)
	l.mustMatch(l.wantOutput(0, "2 nodes vote", signedApply), `(ACCEPTS +outdated tdx firmware)`)

	day := l.mustMatch(l.wantOutput(1, "overdue", derive), `sgx firmware of ([\d-]{10})`)
	if out := l.wantOutput(0, "workloads without a policy have asked from 1 machine", showStatus); strings.Contains(out, "{workloads:") {
		t.Error("the status suggests the date of a machine that no policy has admitted")
	}
	both := fmt.Sprintf("exceptions: {firmware: {nodes: {tdx: %s}, workloads: {sgx: %[1]s}}}", day)
	l.setExceptions(both)
	l.wantOutput(0, "ACCEPT outdated sgx firmware", signedApply)
	key := l.deriveKey()

	l.setExceptions("")
	l.wantOutput(2, "has lost it", signedApply)
	l.setExceptions(line)
	l.wantOutput(0, "workloads without a policy have asked from 1 machine", apply+" --dry-run")

	l.vms["a"].bootDaemon()
	l.vms["b"].bootDaemon()
	l.setExceptions("")
	l.wantOutput(1, line, restoreOf("")+asAlice+asBob)
	l.setExceptions(both)
	l.wantOutput(0, "keep   outdated sgx firmware", restoreOf("")+asAlice+asBob)
	l.wantKey(key)
	l.wantNoPlan("")
}

func TestHalfPatchedFleet(t *testing.T) {
	l := newLateDeployment(t, "a", "b", "laptop")
	l.bootstrap("a", "b")
	key := l.deriveKey()
	onLateMachine := strings.Replace(derive, "laptop", "late", 1)
	l.wantOutput(1, "overdue", onLateMachine)

	c := l.newVM("c").bootDaemon()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["c"] = c.addressAt(0) })
	line := l.dateLine(l.wantOutput(1, "overdue", signedApply), exceptions.Nodes)
	site, managementKey := l.openSite() // the machine may also have changed since the plan
	if err := site.StartNode(t.Context(), managementKey, "c"); !errors.Is(err, nodepolicy.ErrOverdue) {
		t.Errorf("start a node on overdue firmware: got %v, want a refusal", err)
	}
	c.wantNoSecrets()
	l.setExceptions(line)
	l.wantOutput(0, "Waiting for signatures", apply+" --key @alice.key")
	c.wantNoSecrets()
	if out := l.wantOutput(0, "3 nodes vote", signedApply); strings.Contains(out, "Remove exceptions") {
		t.Error("apply advises to remove a date that node c needs")
	}

	// Without the date, the late node still returns on its own machine.
	l.setExceptions("exceptions: {}")
	l.wantOutput(0, "node c can restart only on its present machine", signedApply)
	c.bootDaemon()
	l.wantOutput(0, "3 nodes vote", signedApply)
	l.setExceptions(line)
	l.wantOutput(1, "add --bring-back", signedApply)
	l.wantOutput(1, "add --bring-back", showMachines+" --exceptions @production/cluster.yaml --key @alice.key --key @bob.key")
	l.wantOutput(0, "although you have WITHDRAWN that", signedApply+bringBack)

	must(t, l.openWorld().UpdateFirmware("c", "late"))
	c.bootDaemon()
	l.wantOutput(0, "Remove exceptions.firmware.nodes.tdx", signedApply)
	l.wantOutput(0, key, onLateMachine)
}

func TestSparesThatAreOlderThanTheNodes(t *testing.T) {
	l := newLateDeployment(t, "a", "b", "laptop")
	l.bootstrap("a", "b")
	key := l.deriveKey()
	l.wantOutput(0, "", "cluster snapshot @production @old.zip")
	l.replaceMachines("a", "b")

	restore := restoreOf("old.zip")
	line := l.dateLine(l.wantOutput(1, "overdue", restore+asAlice), exceptions.Nodes)
	l.vms["a"].wantNoSecrets()
	l.setExceptions(line)
	l.wantOutput(4, "", restore+asAlice)
	out := l.wantOutput(0, "RESTORED", restore+asBob+" --key @alice.key")
	l.mustMatch(out, `(ACCEPT outdated tdx firmware)`)
	if strings.Contains(out, "0.14.0") {
		t.Error("the restore of a current cluster explains an upgrade")
	}
	l.wantKey(key)
	l.wantNoPlan("")
}

// The snapshot and an outdated folder both have a date that the operators have since withdrawn.
func TestRestoreBringsBackNoWithdrawnException(t *testing.T) {
	l := newLateDeployment(t, "a", "laptop")
	l.bootstrap("a")
	key := l.deriveKey()
	const outdated = "exceptions: {firmware: {nodes: {tdx: 2020-01-01}, workloads: {sgx: 2020-01-01}}}"
	onLateMachine := strings.Replace(derive, "laptop", "late", 1)
	l.setExceptions(outdated)
	l.wantOutput(0, "", signedApply)
	l.wantOutput(0, key, onLateMachine)
	l.wantOutput(0, "", "cluster snapshot @production @old.zip")
	l.writeFile("none.yaml", "exceptions: {}\n")
	l.wantOutput(0, "END    outdated sgx firmware", showMachines+" --exceptions @none.yaml"+byOperators)

	restore := restoreOf("old.zip") + asAlice + asBob
	a := l.vms["a"].eraseDisk()
	a.name = "late"
	a.bootDaemon()
	l.wantOutput(1, "although you have WITHDRAWN that", restore)
	a.wantNoSecrets()

	a.eraseDisk().name = "a"
	a.bootDaemon()
	l.setExceptions("exceptions: {}")
	l.wantOutput(0, "RESTORED", restore)
	l.wantOutput(1, "overdue", onLateMachine)
	l.wantKey(key)
	if out := l.wantOutput(0, "", "repair --journal @alice.key.journal --cluster @production/cluster.json"); strings.Contains(out, "exception") {
		t.Error("the repair asks for exceptions that the restore has replaced")
	}
}

func TestFrozenPolicyOnLateFirmware(t *testing.T) {
	l := newLateDeployment(t, "a", "patched")
	l.bootstrap("a")
	s := l.withApprover()
	s.writeFile("shop.yaml", s.mustRun("policy new acme/shop --approver @ann.pub --allow "+sgxBuild("shop"))+"frozen: true\n")
	s.mustRun("policy propose @shop.yaml --key @ann")
	const deriveOn = "key derive --image shop --name db --policy acme/shop --machine "
	key := s.keyOf(deriveOn + "patched")
	if outcome := s.runCommand(deriveOn + "late"); outcome.ok || !strings.Contains(outcome.all, "overdue") {
		t.Fatal("the late machine was not refused for its firmware")
	}

	l.setExceptions(l.dateLine(l.wantOutput(0, "REFUSED", showStatus), exceptions.Workloads))
	l.wantOutput(0, "gains access", signedApply)
	if s.keyOf(deriveOn+"late") != key {
		t.Error("the late machine has got another key")
	}
	l.setExceptions("exceptions: {}")
	l.wantOutput(0, "LOSES ACCESS: 1 machine of workloads", apply+" --dry-run")
}

// A workload on Milan has the constraint of any SEV-SNP guest without a policy, which names no processor. The simulator's
// machines are Genoa. That the key is the one of earlier releases is shown by integration/compat.
func TestWorkloadsWithoutAPolicyReachTheirData(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	s := l.withApprover()
	s.writeFile("other.yaml", s.mustRun("policy new acme/other --approver @ann.pub --allow "+sgxBuild("other")))
	s.mustRun("policy propose @other.yaml --key @ann")

	section := "exceptions:\n  constraints:"
	for kind, flags := range map[string]string{"tdx": "", "snp": " --kernel-hashes"} {
		workload := fmt.Sprintf(" --machine vm-%s --image orders --kind %[1]s", kind)
		deriveOwn := "key derive --name db --generation 1" + workload
		if s.runCommand(deriveOwn).ok {
			t.Fatalf("%s: a weak constraint is served without an exception", kind)
		}
		line := "\n    " + l.mustMatch(l.wantOutput(0, "REFUSED", showStatus), `(- \{constraint: .*policy: )TEAM/POLICY\}`)
		l.setExceptions(section + line + "acme/" + kind + "}")
		l.wantOutput(2, "the cluster has no policy acme/"+kind, signedApply)
		l.setExceptions(section + line + "acme/other}")
		l.wantOutput(2, "does not allow this constraint's build", signedApply)

		l.wantOutput(0, "", "sim quote --out @"+kind+".bin"+workload)
		document := s.mustRun("policy new acme/" + kind + " --approver @ann.pub --from-quote @" + kind + ".bin" + flags)
		s.writeFile("policy.yaml", strings.Replace(document, "processors: [", "processors: [milan, ", 1))
		s.mustRun("policy propose @policy.yaml --key @ann")
		section += line + "acme/" + kind + "}"
		l.setExceptions(section)
		l.wantOutput(0, "gains access", signedApply)
		s.keyOf(deriveOwn)
	}
	l.wantNoPlan("")
}

// upgradePlan returns the plan of a cluster of 0.14.0, whose node needs a new image.
func upgradePlan(section *exceptions.Section, firmware nodepolicy.Firmware) *plan {
	node := &machine{Machine: clusterspec.Machine{Name: "a"}, Attested: &nodesetup.Attested{Firmware: firmware}}
	node.Satisfies = func([]string, nodepolicy.Machines) error { return nodepolicy.ErrCode }
	node.Status.State = manageapi.Serving
	p := &plan{applier: &applier{}, view: &clusterstatus.View{}, nodes: []*machine{node}}
	p.spec = &clusterspec.Spec{Exceptions: section}
	p.view.Level = state.LevelExceptions - 1
	p.view.Members = []api.Member{{Slot: "a", Level: p.view.Level}}
	return p
}

// integration/compat runs the whole upgrade.
func TestUpgradeSaysBeforehandWhatItNeeds(t *testing.T) {
	late := nodepolicy.Firmware{Processor: api.ProcessorTDX, Date: "1970-01-01", Overdue: true}
	for name, c := range map[string]struct {
		plan *plan
		want string
	}{
		"no section":              {upgradePlan(nil, nodepolicy.Firmware{}), "write 'exceptions: {}'"},
		"no section, a late node": {upgradePlan(nil, late), "{nodes: {tdx: 1970-01-01}}"},
		"no date for a late node": {upgradePlan(&exceptions.Section{}, late), "{nodes: {tdx: 1970-01-01}}"},
	} {
		if err := c.plan.planEndOfUpgrade(t.Context()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want a refusal with %q", name, err, c.want)
		}
	}

	unchanged := upgradePlan(nil, late)
	unchanged.nodes[0].Satisfies = func([]string, nodepolicy.Machines) error { return nil }
	if err := unchanged.planEndOfUpgrade(t.Context()); err != nil || len(unchanged.steps) > 0 {
		t.Errorf("without a new image: got %v and %d steps, want neither", err, len(unchanged.steps))
	}
}
