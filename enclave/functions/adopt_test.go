package functions

import (
	"bytes"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A project can adopt the project key that it had in another runtime, but only while it has no data.
func TestAdoptedKeys(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("p", "v1", 1)
	own := mustCall(t, w.client("p", "v1"), "key")
	key := bytes.Repeat([]byte{7}, project.ProjectKeySize)
	if err := w.ownerClient().Adopt(t.Context(), newOwnerKey(t), "p", key); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("Adopt by another owner: %v, want ErrProjectNotFound", err)
	}
	if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", key[1:]); !isBadOrder(err) {
		t.Errorf("Adopt with a short key: %v, want CodeBadOrder", err)
	}
	for range 2 {
		if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", key); err != nil {
			t.Fatal(err)
		}
	}
	adopted := mustCall(t, w.client("p", "v1"), "key")
	if adopted == own {
		t.Error("after Adopt, functions still get this runtime's key, want the adopted key")
	}
	mustCall(t, w.client("p", "v1"), "put", "k", "v")
	if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", bytes.Repeat([]byte{8}, project.ProjectKeySize)); !isBadOrder(err) {
		t.Errorf("Adopt of a second key after data was stored: %v, want CodeBadOrder", err)
	}
	w.restart()
	if got := mustCall(t, w.client("p", "v1"), "key"); got != adopted {
		t.Error("the key is lost with a restart")
	}
	w.deploy("q", "v1", 1)
	mustCall(t, w.client("q", "v1"), "put", "k", "v")
	if err := w.ownerClient().Adopt(t.Context(), w.owner, "q", key); !isBadOrder(err) {
		t.Errorf("first Adopt in a project that has data: %v, want CodeBadOrder", err)
	}
}

// A call that got the project key before an Adopt must store nothing, because it may have encrypted data with the old key. It is
// refused as busy, and a retry succeeds.
func TestAdoptDuringACall(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	ended := make(chan error, 1)
	go func() {
		_, err := w.client("p", "v1").Call(t.Context(), "keyThenWait", args())
		ended <- err
	}()
	w.awaitPausedCall()
	if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", bytes.Repeat([]byte{7}, project.ProjectKeySize)); err != nil {
		t.Fatal(err)
	}
	w.resumeCall()
	if refused, ok := errors.AsType[*client.CallError](<-ended); !ok || refused.Code != client.CodeBusy {
		t.Errorf("call that overlaps Adopt: %v, want CodeBusy", refused)
	}
	if got := mustCall(t, w.client("p", "v1"), "get", "late"); got != "null" {
		t.Errorf("the refused call stored %s, want null", got)
	}
	go func() {
		_, err := w.client("p", "v1").Call(t.Context(), "keyThenWait", args())
		ended <- err
	}()
	w.awaitPausedCall()
	w.resumeCall()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func isBadOrder(err error) bool {
	refused, ok := errors.AsType[*client.CallError](err)
	return ok && refused.Code == client.CodeBadOrder
}
