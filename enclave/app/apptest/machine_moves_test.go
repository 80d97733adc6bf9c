package apptest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/kds/api"
)

// journal is an app that appends each message to a text, and responds with the whole text.
var journal = app.Config{Name: "journal", Topics: map[string]app.Topic{"lines": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
	text, _, err := tx.Get([]byte("text"))
	if err != nil {
		return err
	}
	text = append(append(text, l.Body...), ' ')
	return errors.Join(tx.Put([]byte("text"), text), tx.Answer(l, text))
}}}}

// appendToJournal sends a line to the journal app, and checks the text that it returns.
func appendToJournal(t *testing.T, c *client.Client, line, want string) {
	t.Helper()
	if got, err := c.Call(t.Context(), "lines", []byte(line)); err != nil || string(got) != want+" " {
		t.Errorf("append %q: journal = %q, %v; want %q", line, got, err, want)
	}
}

// The app keeps its data across a restart, and on a new machine with a copy of the disk.
func TestRestartAndRedeployment(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	old := site.Machine("old")
	running := old.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()

	running = old.Start(journal)
	appendToJournal(t, running.Client(), "two", "one two")
	running.Stop()

	next := old.Clone("next")
	running = next.Start(journal)
	appendToJournal(t, running.Client(), "three", "one two three")
}

// The app migrates to another machine while a client writes. Each message is applied once and in order, even if its response
// was lost.
func TestClientsOutliveAMove(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	here := site.Machine("here")
	running := here.Start(journal)
	door := apptest.NewDoor(running)
	const letters = 30
	halfway, done := make(chan struct{}), make(chan error, 1)
	c := running.ClientAt(door)
	go func() {
		for i := range letters {
			if i == letters/3 {
				door.LoseAnswers(1)
				close(halfway)
			}
			if _, err := c.Call(t.Context(), "lines", fmt.Append(nil, i)); err != nil {
				done <- fmt.Errorf("letter %d: %w", i, err)
				return
			}
		}
		done <- nil
	}()
	<-halfway
	door.Lead(nil)
	running.Stop()
	there := here.Clone("there")
	running = there.Start(journal)
	door.Lead(running)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	var want strings.Builder
	for i := range letters {
		fmt.Fprintf(&want, "%d ", i)
	}
	m, err := running.App.Map(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	err = m.View(t.Context(), func(tx *persist.Tx) error {
		got, _, err := tx.Get([]byte("text"))
		if string(got) != want.String() {
			t.Errorf("the journal holds %q", got)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// A new build can read the data once the policy allows it. A build that the policy does not allow gets no keys.
func TestUpdatesUnderAPolicy(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	first, second := journal, journal
	first.Version, second.Version = "1", "2"
	p := site.Policy(first)
	first.Policy, second.Policy = p.Constraint(), p.Constraint()
	m := site.Machine("m")
	running := m.Start(first)
	c := running.ClientAt(apptest.NewDoor(running))
	appendToJournal(t, c, "one", "one")
	running.Stop()

	denied := func(cfg app.Config) {
		t.Helper()
		if p, ok := errors.AsType[*api.Problem](m.Refused(cfg)); !ok || p.Code != api.CodePolicyDenied {
			t.Errorf("build %s: %v", cfg.Version, p)
		}
	}
	denied(second)
	p.Allow(first, second)
	running = m.Start(second)
	appendToJournal(t, running.Client(), "two", "one two")
	running.Stop()
	p.Allow(second)
	denied(first)
}

// An app that began without a policy adopts one. Once the operators approve, all its data is handed over, and the host cannot
// roll back to the old files.
func TestLateAdoption(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m := site.Machine("m")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	sealed, err := running.App.Seal(t.Context(), []byte("blob"), nil)
	if err != nil {
		t.Fatal(err)
	}
	running.Stop()
	old := m.Disk()

	next := journal
	next.Version = "2"
	p := site.Policy(next)
	next.Policy = p.Constraint()
	if err := m.Refused(next); !errors.Is(err, persist.ErrWrongKey) || !strings.Contains(err.Error(), "start that build") {
		t.Errorf("the next build before the handover: %v, want ErrWrongKey and advice to start the first build", err)
	}
	p.Inherit(journal)
	if err := m.Refused(journal); !strings.Contains(err.Error(), "claviger policy allow "+strings.TrimPrefix(next.Policy, "POLICY:")+" C:") {
		t.Errorf("the policy does not name the first build: %v", err)
	}
	p.Allow(journal, next)
	running = m.Start(journal)
	appendToJournal(t, running.Client(), "two", "one two")
	if plain, err := running.App.Unseal(t.Context(), sealed, nil); err != nil || string(plain) != "blob" {
		t.Errorf("a blob of before: %q, %v", plain, err)
	}
	running.Stop()
	running = m.Start(next)
	appendToJournal(t, running.Client(), "three", "one two three")
	running.Stop()

	newest := m.Disk()
	m.SetDisk(old)
	if err := m.Refused(journal); !strings.Contains(err.Error(), "it was handed over to a policy") {
		t.Errorf("the files of before: %v", err)
	}
	// The host presents the newest file as the handover's copy, beside the old file. The app must continue with the newest data.
	m.SetDisk(apptest.Disk{"journal.a": old["journal.a"], "arriving/journal.a": newest["journal.a"]})
	appendToJournal(t, m.Start(journal).Client(), "four", "one two three four")
}

// The policy already has data when a build hands over other data. The host presents the policy's files as an unfinished copy.
// They must remain the current state, and the approvers decide which data to keep.
func TestHostSwapsMapsDuringAMove(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m, n := site.Machine("m"), site.Machine("n")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	next := journal
	next.Version = "2"
	p := site.Policy(journal, next)
	next.Policy = p.Constraint()
	running = n.Start(next)
	appendToJournal(t, running.Client(), "live", "live")
	running.Stop()

	p.Inherit(journal)
	m.SetDisk(apptest.Disk{"journal.a": m.Disk()["journal.a"], "arriving/journal.a": n.Disk()["journal.a"]})
	if err := m.Refused(journal); !errors.Is(err, persist.ErrRolledBack) || !strings.Contains(err.Error(), "claviger policy registers") {
		t.Errorf("other data of the policy: %v", err)
	}
	appendToJournal(t, n.Start(next).Client(), "two", "live two")
}

// A build crashes while it copies its data for a handover. No build accepts the partial copy, and the next start copies again.
func TestHalfACopy(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m, n := site.Machine("m"), site.Machine("n")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	p := site.Policy(journal)
	p.Inherit(journal)
	named := journal
	named.Policy = p.Constraint()
	// This app only writes a partial copy: a store under the policy's key that no register has confirmed.
	copies := app.Config{Name: journal.Name, Policy: named.Policy, Start: func(ctx context.Context, a *app.App) error {
		key, _, err := a.Cluster.Key(ctx, api.KeyRequest{
			Constraint: a.Policy, Name: journal.Name + "/store/", Purpose: "aes-256", Version: api.Version{Generation: api.FirstGeneration, Counter: 1},
		})
		if err != nil {
			return err
		}
		half, err := persist.Create(ctx, persist.Options{Files: persist.Dir(n.Dir()), Name: journal.Name, Key: key, NoFreshnessUnsafe: true})
		if err != nil {
			return err
		}
		return errors.Join(half.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("text"), []byte("half ")) }), half.Close())
	}}
	n.Start(copies).Stop()
	if err := n.Refused(named); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("half a copy in place: %v", err)
	}
	m.SetDisk(apptest.Disk{"journal.a": m.Disk()["journal.a"], "arriving/journal.a": n.Disk()["journal.a"]})
	appendToJournal(t, m.Start(named).Client(), "two", "one two")
}

// A handover finishes at the next start if the build crashed after completing the copy, but before moving it into place.
func TestAdoptionAfterACrash(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m := site.Machine("m")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	old := m.Disk()
	p := site.Policy(journal)
	p.Inherit(journal)
	named := journal // a simulated build is the same with other settings; on hardware it would be another one
	named.Policy = p.Constraint()
	running = m.Start(named)
	running.Stop()
	moved := m.Disk()
	m.SetDisk(apptest.Disk{"journal.a": old["journal.a"], "arriving/journal.a": moved["journal.a"]})
	appendToJournal(t, m.Start(named).Client(), "two", "one two")
}

// All nodes and the app's machine are lost. Their disks and the operators' shares recover everything on other machines, and no
// rollback register needs a confirmation.
func TestLossOfTheSite(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := apptest.New(t)
	p := site.Policy(journal)
	cfg := journal
	cfg.Policy = p.Constraint()
	m := site.Machine("m")
	running := m.Start(cfg)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	cfg.MinEpoch = 2
	if err := m.Refused(cfg); !errors.Is(err, ratls.ErrEpoch) || !strings.Contains(err.Error(), "Config.MinEpoch") {
		t.Errorf("the old epoch, for an app that knows of the next: %v", err)
	}
	site.LoseCluster()
	site.RecoverCluster()

	running = m.Clone("new").Start(cfg)
	appendToJournal(t, running.Client(), "two", "one two")
	sealed, err := running.App.Seal(t.Context(), []byte("blob"), nil)
	if err != nil {
		t.Fatal(err)
	}
	site.LoseCluster()
	site.RecoverCluster()
	appendToJournal(t, running.Client(), "three", "one two three") // the app kept running during this recovery
	if plain, err := running.App.Unseal(t.Context(), sealed, nil); err != nil || !bytes.Equal(plain, []byte("blob")) {
		t.Errorf("a sealed blob: %q, %v", plain, err)
	}
}

// A map's timeout for its rollback register is 30 seconds. An app's write must survive a longer outage.
func TestAWriteOutlastsAnOutage(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	site := apptest.New(t)
	running := site.Machine("m").Start(journal)
	orders, err := running.App.Map(t.Context(), "orders")
	if err != nil {
		t.Fatal(err)
	}
	written := make(chan error, 1)
	site.LoseCluster()
	go func() {
		written <- orders.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("order"), []byte("1")) })
	}()
	select {
	case err := <-written:
		t.Fatalf("without a cluster, the write has ended with %v", err)
	case <-time.After(40 * time.Second):
	}
	site.RecoverCluster()
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	appendToJournal(t, running.Client(), "one", "one")
}

// The host runs two instances from copies of one disk. The first to write continues. The other sends no response, and stops.
func TestOnlyTheFirstCloneToWriteContinues(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m := site.Machine("m")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	one, two := m.Start(journal), m.Clone("twin").Start(journal)
	appendToJournal(t, two.Client(), "two", "one two")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if got, err := one.Client().Call(ctx, "lines", []byte("lie")); !errors.Is(err, client.ErrUnknown) {
		t.Errorf("both copies answer: %q, %v", got, err)
	}
	if err := one.Wait(); !errors.Is(err, persist.ErrConflict) {
		t.Errorf("the loser ends with: %v", err)
	}
	appendToJournal(t, two.Client(), "three", "one two three")
}

// The host withholds Intel's current collateral. The app still starts, because the cluster has its own. Clients have no other
// source, so they reject the app's evidence once its collateral has expired.
func TestOldCollateral(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := apptest.New(t)
	m := site.Machine("m")
	m.KeepCollateral(24 * time.Hour)
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	m.KeepCollateral(40 * 24 * time.Hour)
	_, err := m.Start(journal).Client().Call(t.Context(), "lines", []byte("two"))
	if e, ok := errors.AsType[*attest.Error](err); !ok || !strings.Contains(e.Hint, "collateral") {
		t.Errorf("evidence with old collateral: %v", err)
	}
}
