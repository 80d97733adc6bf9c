package adminapi

import (
	"fmt"
	"os"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestApprovingAgainRotatesOnce(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		hash := s.alice.planChange(rotateRequest)
		var callers sync.WaitGroup
		for range 3 {
			callers.Go(func() {
				s.alice.approveStatement(hash).wantFieldContains("state", "waiting").wantFieldContains("missing", "1")
			})
		}
		callers.Wait()

		s.loseAnswersOnceJournalHas("bob.journal", string(govern.RotateKeys))
		s.bob.approveStatement(hash).wantProblem("504 outcome_unknown")
		s.network.LoseAnswersIf(nil)
		s.alice.get(shopPath).wantField("counter", 2)

		restarted := s.startServer(serveFlags{keys: []string{"bob"}})
		for _, c := range []*caller{s.bob, s.alice, restarted} {
			c.approveStatement(hash).wantField("state", "applied").wantField("signed", nil)
		}
		s.alice.approveStatement(s.policyID).wantField("state", "applied")
		s.alice.get(shopPath).wantField("counter", 2)

		const size = 32 << 10 // more than any other request has
		s.network.LoseAnswersIf(func(sent int64) bool { return sent > size })
		s.writer.post(shopPath+"/secrets", toJSON(object{"name": "db", "base64": make([]byte, size)})).wantProblem("504 outcome_unknown")
	})
}

// Each node restarts in turn, as in a rolling update. One of them is the leader, and one is the only node in the cluster file.
func TestServerOutlivesEveryNode(t *testing.T) {
	testtier.Long(t)
	withCluster(t, 3, func(s *testCluster) {
		for _, slot := range simcluster.Slots {
			hash := s.alice.planChange(rotateRequest)
			panicOnError(s.nodes.Kill(slot))
			s.alice.approveStatement(hash).wantField("state", "waiting")
			s.bob.previewChange(revokeRequest("old")).wantField("loses_incomplete", true)
			s.bob.get(shopPath+"/audit").wantFieldContains("gaps", "node_silent")
			panicOnError(s.nodes.Start(s.t.Context(), slot))
			must(s.nodes.AwaitVoters(s.t.Context(), 3))
			s.bob.approveStatement(hash).wantField("state", "applied")
		}
		s.alice.get(shopPath).wantField("counter", 4)
	})
}

func TestRestoreWhileTheServerRuns(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		s.planAndApprove(allowRequest("first")) // so that both journals are older than the loss
		slots := simcluster.Slots[:1]
		panicOnError(s.nodes.Kill(slots[0]))
		s.alice.get(shopPath).wantProblem("503 unavailable")
		panicOnError(os.CopyFS("copy", os.DirFS("nodes/kds-a")))
		s.nodes = must(simcluster.Restart(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))

		earlier := s.alice.planChange(allowRequest("next")) // it follows the statement that the restore makes the last one again
		s.planAndApprove(revokeRequest("old"))
		panicOnError(s.nodes.Kill(slots[0]))
		panicOnError(os.Rename("copy", "nodes/kds-copy"))
		s.nodes = must(simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))

		s.alice.get("/v1/status").wantField("epoch", 3)
		s.alice.get(shopPath).wantField("document.allow.0.sgx.enclave", measurementOf("old"))
		s.alice.get(shopPath).wantField("unconfirmed", true).wantFieldContains("warnings", "claviger repair")
		s.alice.get("/v1/policies/acme").wantField("policies.0.unconfirmed", true)
		s.alice.approveStatement(earlier).wantProblem("409 stale")
		s.bob.previewChange(rotateRequest).wantProblem("409 unconfirmed")
		s.alice.previewChange(rotateRequest).wantProblem("409 unconfirmed")
		s.runCommand("repair acme/shop --key alice --key bob")
		s.alice.previewChange(revokeRequest("old")).wantField("state", "unchanged")
	})
}

func TestNewPolicyIsOpenAfterALoss(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		slots := simcluster.Slots[:1]
		planCreation := func(name string, request object) response {
			d := documentAllowing("new")
			d.Policy = name
			d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(9).Text()) // so that no warning is due
			request["create"] = d
			return s.alice.post("/v1/policies/"+name+"/plans", toJSON(request))
		}
		create := func(name string, request object) {
			hash := planCreation(name, request).fieldAt("statement")
			s.alice.post("/v1/policies/"+name+"/statements/"+hash+"/approve", "").wantField("state", "applied").wantField("warnings", "[]")
		}
		synctest.Wait() // until the node has written everything
		panicOnError(os.CopyFS("copy", os.DirFS("nodes/kds-a")))
		create("acme/lost", object{})
		panicOnError(s.nodes.Kill(slots[0]))
		panicOnError(os.RemoveAll("nodes/kds-a"))
		panicOnError(os.Rename("copy", "nodes/kds-a"))
		s.nodes = must(simcluster.RestartWithLoss(s.t.Context(), s.nodes.World, "nodes", slots, s.nodes.Memory(), quiet))

		for name, request := range map[string]object{"acme/a": {}, "acme/b": {"new": false}, "acme/c": {"new": true}} {
			planCreation("acme/lost", request).wantProblem("409 journal_ahead")
			create(name, request)
			s.alice.post("/v1/policies/"+name+"/plans", rotateRequest).wantField("state", "planned") // a closed policy refuses it
		}
	})
}

func TestSignatureWaitsForItsJournal(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		panicOnError(os.Mkdir("bob.journal", 0o700))
		hash := s.alice.planChange(revokeRequest("old"))
		s.alice.approveStatement(hash).wantField("warnings", "[]")
		s.bob.approveStatement(hash).wantProblem("500 signing_failed").wantFieldContains("detail", "the journal cannot be written")
		s.alice.approveStatement(hash).wantField("state", "waiting")
		panicOnError(os.Remove("bob.journal"))
		s.bob.approveStatement(hash).wantField("state", "applied")
	})
}

func TestOldestPlanIsDropped(t *testing.T) {
	var store draftStore
	for i := range maxPlans + 1 {
		for range 2 { // a repeated plan takes no more space
			store.add(strconv.Itoa(i), &draft{Draft: &admin.Draft{Statement: &govern.Statement{Name: "acme/shop"}}})
		}
	}
	for i, want := range map[int]bool{0: false, 1: true, maxPlans: true} {
		if kept := store.find(strconv.Itoa(i), "acme/shop", "") != nil; kept != want {
			t.Errorf("plan %d is kept: %t, want %t", i, kept, want)
		}
	}
}

func TestAnswersOfOlderNodes(t *testing.T) {
	if code := codeOf(fmt.Errorf("read the trail: %w", client.ErrOutdated)); code != codeNodeOutdated {
		t.Errorf("a route that the nodes lack gives %s, want %s", code, codeNodeOutdated)
	}
}

func TestRootOfAnExistingVersionIsNotChanged(t *testing.T) {
	p := &admin.Plan{State: admin.Waiting, Parsed: &govern.Statement{Kind: govern.RotateKeys, Counter: 2, Generation: 2}, Current: &api.Policy{Counter: 2}}
	if checkServerMaySign(p) == nil {
		t.Error("the server may sign a rotation that replaces the keys of the current version")
	}
}
