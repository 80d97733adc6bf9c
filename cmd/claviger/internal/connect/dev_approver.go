package connect

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
)

// On the cluster of 'claviger dev', the team DevTeam owns the policies of all new apps, and the key in the file DevApprover
// approves them.
const (
	DevTeam     = "dev"
	DevApprover = "dev-approver"
)

// ApproverOfDev returns the value to suggest for --key when approving a policy. For a policy of 'claviger init app', that is
// the path of the development approver's key. Otherwise it is the placeholder "…".
func ApproverOfDev(f *Flags, policy string) string {
	if !strings.HasPrefix(policy, DevTeam+"/") {
		return "…"
	}
	for _, dir := range []string{filepath.Dir(f.ClusterFile()), simworld.FindDev()} {
		name := filepath.Join(dir, DevApprover)
		if _, err := os.Stat(name); err == nil {
			return remedy.Path(name)
		}
	}
	return "…"
}
