package deployment

import (
	"regexp"
	"strconv"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
)

var (
	stopTimeout  = regexp.MustCompile(`(?m)^TimeoutStopSec=(\d+)s?$`)
	afterNetwork = regexp.MustCompile(`(?m)^After=.*\bnetwork(-online)?\.target\b`)
	afterArchive = regexp.MustCompile(`(?m)^After=.*\bclaviger-archive\.service\b`)
)

// A node that is killed or cut off before it has given up its vote counts as crashed. Systemd stops units in the reverse of their order.
func TestUnitsLetANodeGiveUpItsVote(t *testing.T) {
	const wantSeconds = 660 // as deploy/README.md promises
	for _, name := range []string{
		"deploy/systemd/clavigerd.service", "deploy/systemd/clavigerd-once@.service",
		"deploy/ego/clavigerd/clavigerd.service", "deploy/tdx/claviger-vm@.service",
	} {
		unit := repo.ReadFile(t, name)
		if !afterNetwork.MatchString(unit) {
			t.Errorf("%s may stop after the network", name)
		}
		if !afterArchive.MatchString(unit) {
			t.Errorf("%s may stop after its archive server", name)
		}
		found := stopTimeout.FindStringSubmatch(unit)
		if found == nil {
			t.Errorf("%s has no TimeoutStopSec in seconds", name)
			continue
		}
		if seconds, _ := strconv.Atoi(found[1]); seconds < wantSeconds {
			t.Errorf("%s waits %d s for a stop, want at least %d", name, seconds, wantSeconds)
		}
	}
}
