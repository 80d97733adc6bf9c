package recovery

import (
	"fmt"
	"path"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/state"
)

// checkRestoresLeft warns if the cluster approaches its limit of roots, and refuses at the limit, before anybody returns a share.
// Until then, only the names of the files with the wrapped roots show their number. Hosts choose those names, so the folder's epoch
// must agree: no epoch has more roots than its number. The enclave checks the real number later.
func (r *recoveryRun) checkRestoresLeft() error {
	var named, epoch uint64
	for _, file := range r.section.Wrapped {
		var generation uint64
		if _, err := fmt.Sscanf(path.Base(file), "roots-%d-", &generation); err == nil {
			named = max(named, generation)
		}
	}
	for _, n := range r.Nodes {
		epoch = max(epoch, n.Config.MinEpoch)
	}
	generation := min(named, epoch)
	if state.RestoresLeft(generation) == 0 {
		return fmt.Errorf("no share was asked for: the cluster cannot be restored again, because it has %d roots, and each restore adds one", generation)
	}
	if warning := clusterstatus.WarnOfFewRestores(generation + 1); warning != "" {
		r.Streams.Notice("warning: after a restore, " + warning)
	}
	return nil
}
