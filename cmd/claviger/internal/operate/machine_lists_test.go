//go:build unix

package operate

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

const showMachines = "cluster machines --cluster @production/cluster.json"

func newListingCluster(t *testing.T, slots ...string) *deployment {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "trusted on first use", l.initLine(slots...)+" --expected @registers.json --list-machines")
	l.editSpec(func(s *clusterspec.Spec) { s.Listed.Workloads = l.listOf("laptop") }) // on which deriveKey runs
	l.wantOutput(0, l.idOf(slots[0]).String(), signedApply)
	return l
}

func (l *deployment) idOf(machine string) api.ID {
	world, err := sim.OpenWorld(l.pathOf("world.json"))
	must(l.t, err)
	m, err := world.Machine(machine)
	must(l.t, err)
	return m.PlatformID()
}

func (l *deployment) listOf(names ...string) *machines.List {
	var ids []api.ID
	for _, name := range names {
		ids = append(ids, l.idOf(name))
	}
	return &machines.List{IDs: api.NewMachineList(ids...)}
}

func (l *deployment) listNodes(names ...string) {
	l.editSpec(func(s *clusterspec.Spec) { s.Listed.Nodes = l.listOf(names...) })
}

func (m *vm) hasFile(name string) bool {
	_, err := os.Stat(filepath.Join(m.disk, name))
	return err == nil
}

func (m *vm) wantNoSecrets() {
	for _, name := range []string{"join.key", "data/recovery/" + node.RecoverySharesFile} {
		if m.hasFile(name) {
			m.deployment.t.Fatalf("the unlisted machine %s has got %s", m.name, name)
		}
	}
}

func TestReplacingAListedServer(t *testing.T) {
	l := newListingCluster(t, "a", "b", "c")
	l.wantOutput(0, "only 3 listed machines may hold the root secrets", "cluster status --cluster @production/cluster.json")
	l.wantNoPlan("")
	original := l.readFile("production/cluster.yaml")

	l.listNodes("a", "b")
	l.wantOutput(2, "node c is running, and could not restart", signedApply)
	l.wantOutput(2, "on which node c runs", fmt.Sprintf("%s --nodes %s,%s --key @alice.key --key @bob.key", showMachines, l.idOf("a"), l.idOf("b")))
	l.editSpec(func(s *clusterspec.Spec) { s.Listed = machines.Section{} })
	l.wantOutput(2, "has lost that list", signedApply)
	l.writeFile("production/cluster.yaml", original)

	l.replaceMachines("c")
	out := l.wantOutput(1, l.idOf("c-new").String(), signedApply)
	if strings.Contains(out, "cluster join") || strings.Contains(out, "--take-over") {
		t.Error("the refusal of an unlisted machine suggests a command that admits it")
	}
	// The step that starts a node checks the list too, because the machine may have changed since the plan.
	site, key := l.openSite()
	if err := site.StartNode(t.Context(), key, "c"); err == nil || !strings.Contains(err.Error(), "is not listed") {
		t.Errorf("start the node on an unlisted machine: got %v, want a refusal", err)
	}
	l.vms["c"].wantNoSecrets()
	ticket := fmt.Sprintf("cluster join --cluster @production/cluster.json --slot c --server %s --platform %[1]s", l.idOf("c-new"))
	l.wantOutput(1, "is not listed", ticket+" --key @alice.key --key @bob.key")

	l.listNodes("a", "b", "c-new")
	l.wantOutput(0, "Waiting for signatures", apply+" --key @alice.key")
	l.vms["c"].wantNoSecrets()
	l.wantOutput(0, "3 nodes vote", apply+" --key @bob.key")
	l.listNodes("a", "b", "c", "c-new")
	l.wantOutput(0, "although you have REMOVED it", apply+" --dry-run --key @alice.key")
	l.wantOutput(1, "add --bring-back", signedApply)
}

func TestAddressOfAnUnlistedMachineIsNotPublished(t *testing.T) {
	l := newListingCluster(t, "a")
	original := l.readFile("production/cluster.yaml")
	clusterFile := l.readFile("production/cluster.json")
	b := l.newVM("b").bootDaemon()
	addNode := func(s *clusterspec.Spec) { s.Nodes["b"] = b.addressAt(0) }

	l.editSpec(addNode)
	l.wantOutput(2, "is not listed", signedApply)
	if now := l.readFile("production/cluster.json"); now != clusterFile {
		t.Errorf("the refused run has changed cluster.json:\n%s", now)
	}
	l.writeFile("production/cluster.yaml", original)
	l.wantNoPlan("") // so node a has not got another cluster.json either

	l.editSpec(addNode)
	l.listNodes("a", "b")
	l.wantOutput(0, "2 nodes vote", signedApply)
}

// admitByPolicy obtains the key of a new policy on the machine of deriveKey.
func (l *deployment) admitByPolicy() {
	s := &revokedSite{deployment: l}
	s.newSSHKey("ann")
	s.mustRun("cluster team acme --member @ann.pub" + byOperators)
	s.writeFile("shop.yaml", s.mustRun("policy new acme/shop --approver @ann.pub --allow "+sgxBuild("orders")))
	s.mustRun("policy propose @shop.yaml --key @ann")
	l.wantOutput(0, "", derive+" --policy acme/shop")
}

func TestNewClusterServesOnlyTheMachinesOfItsNodes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "workloads may run only on 1 listed machine", l.initLine("a")+" --expected @registers.json --list-machines")
	l.wantOutput(0, l.idOf("a").String()+" # ", signedApply)
	must(t, l.vms["a"].Await("machine="+l.idOf("a").String()))
	l.wantOutput(1, "this machine is not listed", derive)
	l.wantOutput(0, "", strings.Replace(derive, "--machine laptop", "--machine a", 1))
}

func TestPlanNamesTheMachinesThatLoseAccess(t *testing.T) {
	l := newListingCluster(t, "a")
	key := l.deriveKey()
	l.admitByPolicy()
	machine := l.mustMatch(derive, `--machine (\S+)`)
	l.editSpec(func(s *clusterspec.Spec) { s.Listed.Workloads = l.listOf("other") })
	l.wantOutput(0, l.idOf(machine).String()+" LOSES ACCESS", apply+" --dry-run")
	l.wantOutput(0, "may be incomplete", signedApply)
	if out := l.wantOutput(1, l.idOf(machine).String(), derive); strings.Count(out, "claviger ") > 1 {
		t.Error("the refusal of an unlisted machine suggests a command")
	}
	l.editSpec(func(s *clusterspec.Spec) { s.Listed.Workloads = &machines.List{} })
	l.wantOutput(0, "LIFTS the list", signedApply+bringBack)
	l.wantKey(key)
}

// The snapshot is older than the removal of a spare. Then all listed machines are lost.
func TestRestoreTakesTheListsFromTheOperators(t *testing.T) {
	l := newListingCluster(t, "a")
	key := l.deriveKey()
	l.listNodes("a", "sold")
	l.wantOutput(0, "add    "+l.idOf("sold").String(), signedApply)
	l.wantOutput(0, "", "cluster snapshot @production @old.zip")
	outdated := l.readFile("production/cluster.yaml")
	l.listNodes("a")
	l.wantOutput(0, "remove "+l.idOf("sold").String(), signedApply)
	restore := restoreOf("old.zip") + asAlice + asBob

	a := l.vms["a"].eraseDisk()
	a.name = "sold"
	a.bootDaemon()
	l.wantOutput(1, "is not listed", restore)
	l.editSpec(func(s *clusterspec.Spec) { s.Listed = machines.Section{} })
	l.wantOutput(2, "has lost that list", restore)
	a.wantNoSecrets()
	l.writeFile("production/cluster.yaml", outdated)
	l.wantOutput(1, "although you have REMOVED it", restore)
	a.wantNoSecrets()

	l.replaceMachines("a")
	l.listNodes("sold-new")
	l.wantOutput(0, "The shares go to the machine "+l.idOf("sold-new").String(), restore+" --again")
	l.wantKey(key)
	if out := l.wantOutput(0, l.idOf("sold-new").String(), showMachines); strings.Contains(out, l.idOf("sold").String()) {
		t.Error("the restore has brought back the list of its snapshot")
	}
	l.wantNoPlan("")
	repair := "repair --journal @alice.key.journal --cluster @production/cluster.json"
	if out := l.wantOutput(0, "", repair); strings.Contains(out, "cluster machines") {
		t.Error("the repair advises to replace the lists that the restore has signed")
	}
}

// newSurvivorOfLostMachines returns a cluster of which only node b still runs. It lists neither of the new machines.
func newSurvivorOfLostMachines(t *testing.T) (l *deployment, key string) {
	l = newListingCluster(t, "a", "b", "c")
	key = l.deriveKey()
	l.keepVotesAtStop()
	l.replaceMachines("a", "c")
	l.listNodes("a-new", "b", "c-new")
	return l, key
}

func TestRestoreFromASurvivorOntoNewMachinesTakesOneCommandEach(t *testing.T) {
	l, key := newSurvivorOfLostMachines(t)
	const restore = "cluster restore @production --yes"
	l.wantOutput(4, "do not list the machine "+l.idOf("a-new").String(), restore+asAlice)
	l.wantOutput(0, "RESTORED", restore+asBob)
	l.wantKey(key)
}

// The restore first attests every node by its code alone. That must not count when it hands out the new join key.
func TestRestoreGivesNoJoinKeyToAnUnlistedSecondNode(t *testing.T) {
	l, _ := newSurvivorOfLostMachines(t)
	l.listNodes("a-new", "b")
	l.wantOutput(1, "is not listed", restoreOf("")+asAlice+asBob)
	l.vms["c"].wantNoSecrets()
}

func TestRehearsalNeedsAListedSpareAndTakesKeysFromPipes(t *testing.T) {
	l := newListingCluster(t, "a")
	l.wantOutput(0, "", "cluster snapshot @production @old.zip")
	spare := l.newVM("spare").bootDaemon()
	rehearse := restoreOf("old.zip") + " --rehearse --on " + spare.addressAt(0)
	l.wantOutput(1, "is not listed", rehearse+asAlice+asBob)
	spare.wantNoSecrets()

	l.listNodes("a", "spare")
	for _, name := range []string{"alice-share.key", "bob-share.key"} {
		output, input, err := os.Pipe()
		must(t, err)
		defer output.Close()
		_, err = input.WriteString(l.readFile(name))
		must(t, errors.Join(err, input.Close()))
		rehearse += fmt.Sprint(" --share-key /dev/fd/", output.Fd())
	}
	l.wantOutput(0, "It is on your list, but NEW", rehearse)
}

func TestFolderFromASnapshotLacksItsLists(t *testing.T) {
	l := newListingCluster(t, "a")
	l.wantOutput(0, "", "cluster snapshot @production @old.zip")
	restore := "cluster restore @new @old.zip --yes --cluster-id " + l.clusterID() + asAlice + asBob
	l.replaceMachines("a")
	l.wantOutput(2, "has lost that list", restore)
	must(t, os.Remove(l.pathOf("new/node-policy.json"))) // as the snapshot's storage provider could
	l.wantOutput(1, "you have last signed a list", restore)
	l.vms["a"].wantNoSecrets()
	l.writeFile("new/cluster.yaml", l.readFile("new/cluster.yaml")+fmt.Sprintf("machines: {nodes: [%s], workloads: [%s]}\n", l.idOf("a-new"), l.idOf("laptop")))
	l.wantOutput(0, "RESTORED", restore)
}

func TestBootstrapListsMachinesOnFirstUse(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newDeployment(t)
	l.wantOutput(0, "nothing is listed", l.initLine("a", "b")+" --expected @registers.json")
	l.editSpec(func(s *clusterspec.Spec) { s.Listed.Nodes = &machines.List{FirstUse: true} })
	l.wantOutput(0, l.idOf("b").String(), apply+" --dry-run")
	l.wantOutput(0, "Waiting for signatures", apply+" --key @alice.key")
	l.wantOutput(0, "2 nodes vote", apply+" --key @bob.key")
	l.wantOutput(0, "only 2 listed machines", showMachines)
	l.wantOutput(0, "workloads may run only on 2 listed machines", showMachines)
	l.mustMatch(l.readFile("production/cluster.yaml"), "("+l.idOf("b").String()+" # node b)")
}
