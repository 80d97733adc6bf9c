//go:build linux && amd64

package ego

import (
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/internal/testing/harness"
)

// recoverCluster kills two nodes, and starts a new epoch of the cluster on node a. It recovers from the surviving node b and from a's
// archives.
func (s *site) recoverCluster(lost []*process, survivor string) {
	s.t.Helper()
	for _, p := range lost {
		s.killEnclave(p)
	}
	s.configureNode("a", fmt.Sprintf("recovery: {survivors: [%s], archives: [state]}\n", survivor))
	a := s.startDaemon("a", nodeImage, 0, "the recovery waits for the operators", "node", "--root", "/data/root.pem", "--recover", "/data/node.yaml")
	approve := []string{"cluster", "recover", "approve", "--json", "--root", "root.pem", "--report", "a/state/recovery/recovery-report.json",
		"--cluster-id", s.cluster.String(), "--source", "b", "--stopped", "b", "--destroyed", "all"}
	var view struct {
		SHA256 string `json:"statement_sha256"`
	}
	if err := json.Unmarshal([]byte(s.runClaviger(approve...)), &view); err != nil {
		s.t.Fatal(err)
	}
	s.runClaviger(append(approve, "--statement", view.SHA256, "--key", "operator.key")...)
	harness.Await(s.t, &a.Process, "msg=ready")
}
