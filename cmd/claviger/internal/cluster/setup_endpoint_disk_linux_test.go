package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const smallDiskSize = 8 << 20

// fillDisk uses up all free space of a machine's small disk.
func (m *setupMachine) fillDisk() (makeRoom func()) {
	t, filler := m.fixture.t, filepath.Join(m.disk, "filler")
	t.Helper()
	if err := os.WriteFile(filler, make([]byte, smallDiskSize+1), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	return func() {
		if err := os.Remove(filler); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSetupEndpointWithAFullDisk(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSetupFixture(t)
	full := syscall.ENOSPC.Error()
	a := s.newMachine("a")
	if err := syscall.Mount("tmpfs", a.disk, "tmpfs", 0, fmt.Sprint("mode=700,size=", smallDiskSize)); err != nil {
		t.Skipf("SKIPPED: no small disk can be made here: %v", err)
	}
	t.Cleanup(func() { a.Stop(); _ = syscall.Unmount(a.disk, syscall.MNT_DETACH) })

	// The setup endpoint opens on a full disk, and each step of a bootstrap reports the cause of its failure.
	makeRoom := a.fillDisk()
	s.initFolder("production", a.bootDaemon())
	s.wantOutput(1, full, apply+"@production")
	makeRoom()
	s.wantOutput(0, "Waiting for signatures", apply+"@production")
	id := s.jsonField("cluster_id", "approve --node %s", a)
	makeRoom = a.fillDisk()
	s.wantOutput(1, full, "approve --node %s --cluster-id %s --key @alice.key", a, id)
	makeRoom()
	s.approveGenesis(a)
	s.wantOutput(0, "Cluster "+id+" matches", apply+"@production")

	// An upload that does not fit leaves no partial file.
	owner := a.bootDaemon().openSetupClient("production")
	wantRefusal(t, owner.PutFile(t.Context(), "old/a/roots-1-ab.wrapped", strings.NewReader(strings.Repeat("x", 4*smallDiskSize)), 4*smallDiskSize), full)
	if left, err := os.ReadDir(filepath.Join(a.disk, manageapi.CopiesDir, "a")); err != nil || len(left) != 0 {
		t.Errorf("files after the failed upload = %v, %v; want none", left, err)
	}
	makeRoom = a.fillDisk()
	s.wantOutput(1, full, "recover run @production --on a")
	makeRoom()
	s.wantOutput(0, "waits for shares", "recover run @production --on a")
}
