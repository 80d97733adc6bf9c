package benchmarks

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

// startFileCluster starts three key nodes from the given program. They keep their archives in files, as in production.
func startFileCluster(w *testcluster.Cluster, program string) (leader, follower api.Member) {
	w.T.Helper()
	startFileNode(w, program, "a", "--genesis")
	startFileNode(w, program, "b")
	startFileNode(w, program, "c")
	leaderSlot := w.AwaitVoters(3)
	var status struct{ Members []api.Member }
	if err := json.Unmarshal([]byte(w.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		w.T.Fatal(err)
	}
	for _, m := range status.Members {
		if m.Slot == leaderSlot {
			leader = m
		} else {
			follower = m
		}
	}
	return leader, follower
}

func startFileNode(w *testcluster.Cluster, program, slot string, flags ...string) {
	w.T.Helper()
	name := slot + ".yaml"
	settings, err := os.ReadFile(filepath.Join(w.Dir, name))
	if err != nil {
		w.T.Fatal(err)
	}
	w.WriteFile(name, strings.Replace(string(settings), "archive: bolt", "archive: file", 1))
	cmd := exec.Command(program, append(flags, name)...)
	cmd.Dir = w.Dir
	p := harness.Start(w.T, "node "+slot, cmd)
	harness.Await(w.T, p, "msg=ready")
	w.Nodes[slot] = p
}

// createAppPolicy creates a policy with an audit trail that allows the image "app", and returns a request for one of its keys.
func createAppPolicy(w *testcluster.Cluster) api.KeyRequest {
	approver := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", approver.Text(), "--key", "operator.key")
	w.Claviger("sim", "quote", "--sim", "world.json", "--machine", "app", "--image", "app", "--out", "app.bin")
	document := w.Claviger("policy", "new", "ops/app", "--approver", approver.Text(), "--from-quote", "app.bin")
	constraint := w.ApprovePolicy(approver, document)
	harness.Eventually(w.T, func() error { return checkHasAuditTrail(w) })
	return api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Newest: true}
}

func checkHasAuditTrail(w *testcluster.Cluster) error {
	var status struct{ Level uint64 }
	if err := json.Unmarshal([]byte(w.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		return err
	}
	if status.Level < state.LevelAudit {
		return fmt.Errorf("feature level %d has no audit trail", status.Level)
	}
	return nil
}
