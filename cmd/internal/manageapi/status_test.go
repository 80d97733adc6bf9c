package manageapi

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestOldNodeGetsTheUpgradeStep(t *testing.T) {
	for _, revision := range []uint64{0, 19} { // early releases report none
		status := Status{Revision: revision}
		if err := status.CheckNodeRevision(); err == nil || !strings.Contains(err.Error(), api.UpgradeStep) {
			t.Errorf("revision %d: %v, want the upgrade step", revision, err)
		}
	}
	status := Status{Revision: 20}
	if err := status.CheckNodeRevision(); err != nil {
		t.Errorf("revision 20: %v, want no error", err)
	}
}
