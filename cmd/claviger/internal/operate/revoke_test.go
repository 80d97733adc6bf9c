//go:build unix

package operate

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// openApplier returns a run of apply that has read the folder production.
func (l *deployment) openApplier() *applier {
	a := &applier{yes: true}
	a.Site = nodesetup.Site{Streams: &cli.Streams{Out: io.Discard, Err: io.Discard}, Sim: l.pathOf("world.json"), Timeout: 2 * time.Minute}
	must(l.t, a.loadFolder(l.pathOf("production")))
	a.lease = newLease(&a.site)
	return a
}

func TestKeysAreRevokedWithoutLeaseOrQuorum(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b")
	l.keepVotesAtStop()
	stolen := l.newKey("stolen.key")
	l.editSpec(func(s *clusterspec.Spec) { s.Access["carol"] = clusterspec.Grant{Key: stolen, Role: "admin"} })
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	// A colleague's run holds the lease, and its folder still lists the key.
	colleague := l.openApplier()
	must(t, colleague.run(t.Context()))
	_, err := colleague.lease.acquire(t.Context())
	must(t, err)
	l.editSpec(func(s *clusterspec.Spec) { delete(s.Access, "carol") })
	l.wantOutput(0, "All machines of cluster.yaml have revoked", apply)
	err = colleague.deliverTo(t.Context(), colleague.spec.KeyNodes()[0], colleague.spec.Genesis.NodePolicy, api.ID{})
	if err == nil || !strings.Contains(err.Error(), "during this run") || strings.Contains(l.vms["a"].readFile("access"), stolen) {
		t.Errorf("the colleague's run has granted the key again: %v", err)
	}
	delete(colleague.rolesAtStart, colleague.spec.KeyNodes()[1]) // as if node b had been silent when the run began
	err = colleague.deliverTo(t.Context(), colleague.spec.KeyNodes()[1], colleague.spec.Genesis.NodePolicy, api.ID{})
	if err == nil || !strings.Contains(err.Error(), "on a during this run") || strings.Contains(l.vms["b"].readFile("access"), stolen) {
		t.Errorf("the colleague's run has granted the key to a machine that was silent: %v", err)
	}
	colleague.lease.release(t.Context())

	l.editSpec(func(s *clusterspec.Spec) { s.Genesis.Operators.Threshold = 1 })
	advice := l.wantOutput(1, "editing it changes nothing", apply)
	for _, name := range []string{"operators", "status", "logs"} { // the printed commands work as they are
		printed := l.mustMatch(advice, `'claviger (cluster `+name+`[^']*)'`)
		l.wantOutput(0, "", strings.Replace(printed, "MACHINE", "a --tail 1", 1))
	}

	l.vms["b"].Stop()
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"new": {Key: l.newKey("new.key"), Role: "admin"}}
		s.TimeServers = []string{"127.0.0.1:1123"}
	})
	out := l.wantOutput(1, "THE REVOCATION IS INCOMPLETE", "cluster apply @production --yes --bring-back --timeout 4s --management-key @new.key")
	missed := out[strings.LastIndex(out, "THE REVOCATION IS INCOMPLETE"):]
	if !strings.Contains(missed, "node b:") || strings.Contains(missed, "node a:") {
		t.Error("the message does not name exactly the node that is down")
	}
	l.wantOutput(1, "lacks the role admin", "cluster logs @production a")
	l.mustMatch(l.vms["a"].readFile("time-servers"), `(:1123)`)
}

func TestRepeatedRunRemembersAnIncompleteRevocation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	host := l.addFunctionHost("fn")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: l.newKey("carol.key"), Role: "admin"}
	})
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	host.Stop()
	l.editSpec(func(s *clusterspec.Spec) { delete(s.Access, "carol") })
	for range 2 { // a run that only waits for signatures would exit with 0
		l.wantOutput(1, "THE REVOCATION IS INCOMPLETE", apply+" --new-join-key")
	}
	host.bootDaemon()
	l.wantOutput(0, "All machines of cluster.yaml have revoked", apply)
	if manageapi.Folder(l.pathOf("production")).Has(incompleteRevocationFile) {
		t.Error("the folder still calls the revocation incomplete")
	}
}

// interrupter cancels a run when it prints a certain text.
type interrupter struct {
	at     string
	cancel context.CancelFunc
}

func (w interrupter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), w.at) {
		w.cancel()
	}
	return len(line), nil
}

func TestInterruptedRevocationIsRemembered(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	host := l.addFunctionHost("fn")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: l.newKey("carol.key"), Role: "admin"}
	})
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	l.editSpec(func(s *clusterspec.Spec) { delete(s.Access, "carol") })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	run := l.openApplier()
	run.Streams.Out = interrupter{at: "[2/2]", cancel: cancel}
	if err := run.run(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the run was not interrupted: %v", err)
	}
	host.Stop()
	l.wantOutput(1, "THE REVOCATION IS INCOMPLETE", apply+" --new-join-key")
}

// Only the management API shows whether a node was admitted. Here it is out of reach, while the setup endpoint takes orders.
func TestNodeWithUnknownStatusGetsNoOrder(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	l.unmanagedImage = l.image
	b := l.newVM("b").bootDaemon()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["b"] = b.addressAt(0) })
	p := &plan{applier: l.openApplier()}
	must(t, p.refreshView(t.Context()))

	p.Timeout = time.Second
	err := p.orderStart(t.Context(), &machine{Machine: p.spec.KeyNodes()[1], key: p.keys[0]})
	if !errors.Is(err, nodesetup.ErrSilent) || manageapi.Folder(b.disk).Has("node.yaml") {
		t.Errorf("the node got an order, or the error names another cause: %v", err)
	}
}

func TestGuessedClusterYAMLErasesNoTimeServers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b")
	l.keepVotesAtStop()
	l.editSpec(func(s *clusterspec.Spec) { s.TimeServers = []string{"127.0.0.1:1123"} })
	l.wantOutput(0, "time-servers", apply)

	// This copy has only the files of a folder of release 0.9.
	for _, name := range []string{"cluster.json", "setup.key", "a/node.yaml", "b/node.yaml"} {
		must(t, clusterfolder.Write(l.pathOf("outdated"), name, []byte(l.readFile("production/"+name))))
	}
	l.vms["b"].Stop()
	l.waitUntil("the loss of the quorum", func() bool {
		code, _ := l.tryCommand(t.Context(), "cluster apply @outdated --dry-run --timeout 4s")
		return code == 1 // with a quorum, the folder is refused as wrong usage
	})
	l.wantOutput(1, "has no cluster.yaml", "cluster apply @outdated --yes --timeout 4s")
	l.mustMatch(l.vms["a"].readFile("time-servers"), `(:1123)`)
}

func TestLeavingMemberDoesNotBlockItsRemoval(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.editSpec(func(s *clusterspec.Spec) {
		s.Access["carol"] = clusterspec.Grant{Key: l.newKey("carol.key"), Role: "admin"}
	})
	l.wantOutput(0, "grant admin to carol", apply+bringBack)

	// A daemon does not write to a link, so this disk fails as a read-only one would.
	file := l.vms["c"].disk + "/cluster.json"
	must(t, os.Rename(file, file+".old"))
	must(t, os.Symlink(file+".old", file))
	l.editSpec(func(s *clusterspec.Spec) {
		delete(s.Access, "carol")
		delete(s.Nodes, "c")
	})
	l.mustMatch(l.wantOutput(0, "2 nodes vote", signedApply), `(may accept the revoked keys until you destroy it)`)
}

func TestReplacedMachineDoesNotTakeItsSlotBack(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	old := l.vms["c"]
	old.Stop()
	replacement := l.newVM("c2").bootDaemon()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["c"] = replacement.addressAt(0) })
	l.wantOutput(0, "leaves the machine at "+old.addressAt(100), apply)

	replacement.Stop()
	old.bootDaemon()
	l.waitUntil("the leader's refusal", func() bool { return strings.Contains(old.Log.String(), "if this machine was replaced") })
}

// A second boot of slot b is admitted, but waits for its vote: with c down, the quorum needs the vote of the first boot.
// Its setup endpoint therefore stays open.
func TestOrderDoesNotStopAnAdmittedNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	l.keepVotesAtStop()
	l.vms["c"].Stop()
	first, second := l.vms["b"], l.newVM("b2")
	second.name = first.name // the same physical machine, so that it needs no ticket
	second.bootDaemon()
	ports := strings.NewReplacer(first.addressAt(0), second.addressAt(0), first.addressAt(100), second.addressAt(100), first.addressAt(200), second.addressAt(200))
	order := manageapi.Order{Start: manageapi.Joining, Config: []byte(ports.Replace(first.readFile("node.yaml"))), Cluster: []byte(first.readFile("cluster.json"))}
	endpoint := nodesetup.NewRemote(second.addressAt(100), l.openApplier().keys[0])
	must(t, endpoint.Call(t.Context(), manageapi.OrderPath, order, new(bool)))
	l.waitUntil("the admission", func() bool { return strings.Contains(second.Log.String(), "the configuration has changed") })

	err := endpoint.Call(t.Context(), manageapi.OrderPath, order, new(bool))
	if err == nil || !strings.Contains(err.Error(), "may already vote") {
		t.Errorf("a second order: got %v, want the refusal 'may already vote'", err)
	}
}

func TestEmptyPlanIsNoSuccessWhileTheClusterDiffers(t *testing.T) {
	t.Parallel()
	newPlan := func(c api.Cluster) *plan {
		return &plan{view: &clusterstatus.View{Cluster: c}, policy: []string{"old", "new"}}
	}
	removed := newPlan(api.Cluster{Members: []api.Member{{ServerID: api.ID{1}}}, Voters: []api.ID{{1}, {2}}})
	revoking := newPlan(api.Cluster{NextNodePolicy: []string{"new"}})
	updating := newPlan(api.Cluster{NextNodePolicy: []string{"old", "new"}})
	for want, err := range map[string]error{
		"still votes":         checkNoFormerVoter(removed.view),
		"have already signed": revoking.checkPolicyInForce(revoking.view),
		"has not revoked":     updating.checkPolicyInForce(updating.view),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
