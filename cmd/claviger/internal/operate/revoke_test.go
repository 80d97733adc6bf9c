//go:build unix

package operate

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// openApplier returns a run of apply that has read the folder production.
func (l *lab) openApplier() *applier {
	a := &applier{yes: true}
	a.Site = cluster.Site{Streams: &cli.Streams{Out: io.Discard, Err: io.Discard}, Sim: l.path("world.json"), Timeout: 2 * time.Minute}
	must(l.t, a.loadFolder(l.path("production")))
	a.lease = newLease(&a.site)
	return a
}

func TestKeysAreRevokedWithoutLeaseOrQuorum(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b")
	stolen := l.newKey("stolen.key")
	l.edit(func(s *clusterspec.Spec) { s.Access["carol"] = clusterspec.Grant{Key: stolen, Role: "admin"} })
	l.says(0, "grant admin to carol", apply)

	// A colleague's run holds the lease, and its folder still lists the key.
	colleague := l.openApplier()
	must(t, colleague.run(t.Context()))
	_, err := colleague.lease.acquire(t.Context())
	must(t, err)
	l.edit(func(s *clusterspec.Spec) { delete(s.Access, "carol") })
	l.says(0, "All machines of cluster.yaml have revoked", apply)
	err = colleague.deliverTo(t.Context(), colleague.spec.KeyNodes()[0], colleague.spec.Genesis.NodePolicy, api.ID{})
	if err == nil || !strings.Contains(err.Error(), "during this run") || strings.Contains(l.vms["a"].read("access"), stolen) {
		t.Errorf("the colleague's run has granted the key again: %v", err)
	}
	colleague.lease.release(t.Context())

	l.edit(func(s *clusterspec.Spec) { s.Genesis.Operators.Threshold = 1 })
	l.says(1, "editing it changes nothing", apply)

	l.vms["b"].stop()
	l.edit(func(s *clusterspec.Spec) {
		s.Access = map[string]clusterspec.Grant{"new": {Key: l.newKey("new.key"), Role: "admin"}}
		s.TimeServers = []string{"127.0.0.1:1123"}
	})
	out := l.says(1, "THE REVOCATION IS INCOMPLETE", "cluster apply @production --yes --timeout 4s --management-key @new.key")
	missed := out[strings.LastIndex(out, "THE REVOCATION IS INCOMPLETE"):]
	if !strings.Contains(missed, "node b at") || strings.Contains(missed, "node a at") {
		t.Error("the message does not name exactly the node that is down")
	}
	l.says(1, "lacks the role admin", "cluster logs @production a")
	l.find(l.vms["a"].read("time-servers"), `(:1123)`)
}

func TestReplacedMachineDoesNotTakeItsSlotBack(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	old := l.vms["c"]
	old.stop()
	replacement := l.newVM("c2").boot()
	l.edit(func(s *clusterspec.Spec) { s.Nodes["c"] = replacement.at(0) })
	l.says(0, "leaves the machine at "+old.at(100), apply)

	replacement.stop()
	old.boot()
	l.eventually("the leader's refusal", func() bool { return strings.Contains(old.log.String(), "if this machine was replaced") })
}

// The second voter of a cluster is held between its vote and its API.
func TestOrderDoesNotStopAnAdmittedNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a")
	b := l.newVM("b")
	votes, proceed := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(proceed) })
	defer release()
	b.log.watch = func(line string) {
		if strings.Contains(line, "could not save the wrapped roots") {
			close(votes)
			<-proceed
		}
	}
	b.boot()
	l.edit(func(s *clusterspec.Spec) { s.Nodes["b"] = b.at(0) })
	l.says(0, "may take slot b", apply)
	roots, _ := filepath.Glob(l.vms["a"].disk + "/data/roots-*.wrapped")
	must(t, os.MkdirAll(filepath.Join(b.disk, "data", filepath.Base(roots[0]), "obstacle"), 0o700))

	a := l.openApplier()
	ended := make(chan int, 1)
	go func() {
		code, _ := l.try(t.Context(), signed)
		ended <- code
	}()
	select {
	case <-votes:
	case code := <-ended:
		t.Fatalf("apply has ended with %d before the node was held", code)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := cluster.NewRemote(b.at(100), a.keys[0]).Call(ctx, manageapi.OrderPath, manageapi.Order{Start: manageapi.Joining}, new(bool))
	if err == nil || !strings.Contains(err.Error(), "may already vote") {
		t.Errorf("the order's result: %v", err)
	}
	release()
	<-ended
	l.says(0, "", derive)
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
