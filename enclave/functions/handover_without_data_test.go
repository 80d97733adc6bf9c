package functions

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// For a project with "data: none", functions keep the same project key on every host after a handover.
func TestHandoverKeepsTheKeyOfASecondHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newHandoverFixture(t, true)
		files := persisttest.NewFiles()
		second := e.startOtherHost(files)
		var key string
		for _, host := range []*testHost{e.testHost, second} {
			c, err := host.deployWithoutData("v1", 1)
			if err != nil {
				t.Fatal(err)
			}
			key = mustCall(t, c, "key")
			if err := host.host.Close(); err != nil {
				t.Fatal(err)
			}
		}
		for i, files := range []*persisttest.Files{e.currentFiles(), files} {
			if moved, _, err := e.runHandover(files); err != nil || moved != 1 {
				t.Fatalf("handover: %d moved, %v, want 1", moved, err)
			}
			e.restartAs(files, e.policy)
			if mustCall(t, e.client("p", "v1"), "key") != key {
				t.Errorf("at host %d, functions have another project key than before", i+1)
			}
		}
	})
}

// A project without data was deleted on one host. A handover on another host must not make its code run again.
func TestHandoverBringsNoDeletedCodeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newHandoverFixture(t, true)
		second := e.startOtherHost(persisttest.NewFiles())
		for _, host := range []*testHost{e.testHost, second} {
			if _, err := host.deployWithoutData("v1", 1); err != nil {
				t.Fatal(err)
			}
		}
		key := mustCall(t, e.client("p", "v1"), "key")
		second.deleteProject("p")
		e.restartLocal(t)
		expectRefusal(t, e.client("p", "v1"), client.CodeElsewhere, "key")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		if _, _, err := e.runHandover(e.currentFiles()); err != nil {
			t.Fatal(err)
		}
		e.restartAs(e.currentFiles(), e.policy)
		if got, err := e.client("p", "v1").Call(t.Context(), "key", args()); err == nil {
			t.Errorf("deleted code runs again; it has the project's key: %v", string(got.Value) == key)
		}
	})
}

// recoveredRegister is unconfirmed after a recovery, until it gets its receipt.
type recoveredRegister struct {
	persisttest.Register
	unconfirmed bool
}

func (r *recoveredRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	if r.unconfirmed {
		return 0, [32]byte{}, persist.ErrUnconfirmed
	}
	return r.Register.Read(ctx)
}

func (r *recoveredRegister) Receipt() []byte { return []byte("receipt") }

func (r *recoveredRegister) Prove(_ context.Context, receipt []byte) error {
	if string(receipt) != string(r.Receipt()) {
		return persist.ErrUnconfirmed
	}
	r.unconfirmed = false
	return nil
}

// No Host opens the project before a handover, so the handover must confirm the common register itself.
func TestHandoverWithoutDataAfterARecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, common := newHandoverFixture(t, true), new(recoveredRegister)
		e.build.registers[client.ProjectID(lastdeploy.ID(wire.ProjectID(e.projectID("p"))))] = common
		c, err := e.deployWithoutData("v1", 1)
		if err != nil {
			t.Fatal(err)
		}
		key := mustCall(t, c, "key")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		common.unconfirmed = true
		if moved, left, err := e.runHandover(e.currentFiles()); err != nil || moved != 1 {
			t.Fatalf("handover: %d moved, %d left, %v, want 1 moved", moved, left, err)
		}
		e.restartAs(e.currentFiles(), e.policy)
		if mustCall(t, e.client("p", "v1"), "key") != key {
			t.Error("functions have another project key than before")
		}
	})
}
