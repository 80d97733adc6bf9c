package apptest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
)

// shop counts what each client orders.
var shop = app.Config{Name: "shop", Topics: map[string]app.Topic{"orders": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
	key := append([]byte("orders/"), l.Sender.Bytes()...)
	count, _, err := tx.Get(key)
	if err != nil {
		return err
	}
	count = append(count, 'I')
	return errors.Join(tx.Put(key, count), tx.Answer(l, fmt.Appendf(nil, "%s: %s", l.Body, count)))
}}}}

// The host may move the app with its files. A rollback, an empty disk, another build and an outdated TCB are all refused.
func TestHostAttacks(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	here := site.Machine("here")
	running := here.Start(shop)
	ada := running.Client()
	call := func(want string) {
		t.Helper()
		got, err := ada.Call(t.Context(), "orders", []byte("a chair"))
		if err != nil || string(got) != want {
			t.Fatalf("%q, %v, want %q", got, err, want)
		}
	}
	call("a chair: I")
	running.Stop()
	old, accept := here.Disk(), ""

	there := site.Machine("there")
	there.SetDisk(old)
	running = there.Start(shop)
	ada = running.Client()
	call("a chair: I") // another client
	running.Stop()

	if err := here.Refused(shop); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("the disk of before the move: %v", err)
	}
	there.SetDisk(old)
	if err := there.Refused(shop); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("a disk that was rolled back: %v", err)
	}
	there.SetDisk(nil)
	for range 2 { // the second start finds the empty map, and must print the same command
		err := there.Refused(shop)
		_, command, found := strings.Cut(err.Error(), "operators can accept it: ")
		switch {
		case !errors.Is(err, persist.ErrRolledBack):
			t.Errorf("start with an empty disk = %v, want ErrRolledBack", err)
		case !found || !strings.HasPrefix(command, "claviger cluster registers "):
			t.Errorf("start with an empty disk = %v, want the command that accepts it", err)
		case accept != "" && command != accept:
			t.Errorf("the second start printed the command %q, want %q", command, accept)
		}
		accept = command
	}
	other := shop
	other.Version = "2"
	if err := here.Refused(other); !errors.Is(err, persist.ErrWrongKey) {
		t.Errorf("another build: %v", err)
	}
	strict := shop
	strict.Policy = strings.Replace(sim.App("shop").Constraint(), "STALE", "SECURE", 1)
	fresh := site.Machine("fresh")
	fresh.Start(strict).Stop()
	fresh.ExpireTCB()
	if p, ok := errors.AsType[*api.Problem](fresh.Refused(strict)); !ok || p.Code != api.CodePolicyDenied {
		t.Errorf("a processor that has missed an update: %v", p)
	}
}
