package operate

import (
	"crypto/sha256"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/kds/api"
)

func TestTimeServersAreSentOnlyIfTheyChange(t *testing.T) {
	none := timeservers.Marshal(nil)
	one := timeservers.Marshal([]string{"time.example"})
	var fresh manageapi.Status
	if !isUpToDate(fresh, timeservers.File, none) || isUpToDate(fresh, timeservers.File, one) {
		t.Error("a machine without the file must get only a list that has servers")
	}
	configured := manageapi.Status{Files: map[string]api.ID{timeservers.File: sha256.Sum256(one)}}
	if isUpToDate(configured, timeservers.File, none) || !isUpToDate(configured, timeservers.File, one) {
		t.Error("a machine with a server must get the empty list, and not the same list again")
	}
}
