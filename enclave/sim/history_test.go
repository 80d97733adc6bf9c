package sim_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/sim"
)

// Two processes have one world open, and each sees the other's events: Intel publishes a TCB evaluation, one machine is
// updated, and the clock passes the day on which the evaluation takes effect.
func TestWorldsOfAFileShareTheirHistory(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "world.json")
	one, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	open := func() *sim.World {
		t.Helper()
		w, err := sim.OpenWorld(name)
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	other := open()
	counts := one.Now().AddDate(0, 11, 20)
	if err := one.PublishEvaluation(counts); err != nil {
		t.Fatal(err)
	}
	if err := one.UpdateFirmware("updated"); err != nil {
		t.Fatal(err)
	}
	status := func(w *sim.World, machine string) attest.Status {
		t.Helper()
		return mustVerify(t, w, launchEnclave(t, w, machine, images[0])).Claims().TCB.Status
	}
	for _, w := range []*sim.World{one, open()} {
		if a, b := status(w, "updated"), status(w, "left behind"); a != attest.StatusUpToDate || b != attest.StatusUpToDate {
			t.Errorf("before the day the machines are %s and %s", a, b)
		}
	}
	if err := open().MoveTo(counts.AddDate(0, 0, 1)); err != nil {
		t.Fatal(err)
	}
	for limit := time.Now().Add(time.Minute); other.Now().Before(counts) && time.Now().Before(limit); { // the world rereads the file periodically
		time.Sleep(10 * time.Millisecond)
	}
	for _, w := range []*sim.World{other, open()} {
		if a, b := status(w, "updated"), status(w, "left behind"); a != attest.StatusUpToDate || b != attest.StatusOutOfDate {
			t.Errorf("from the day on the machines are %s and %s", a, b)
		}
	}
	// A new world ignores the history file of an earlier one.
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(strings.TrimSuffix(name, ".json") + "-history.json")
	if err != nil {
		t.Fatal(err)
	}
	old := strings.Replace(string(raw), `"created": "2`, `"created": "1`, 1)
	if err := os.WriteFile(strings.TrimSuffix(name, ".json")+"-history.json", []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	if w, err := sim.CreateWorld(name); err != nil || w.Now().After(time.Now()) {
		t.Errorf("a new world at %s, %v", w.Now(), err)
	}
}

// Impossible events are refused, and so is a history file that is malformed or contains one.
func TestHistoryRefuses(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "world.json")
	w, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	day := w.Now().AddDate(0, 11, 20)
	for what, err := range map[string]error{
		"an evaluation today":             w.PublishEvaluation(w.Now()),
		"one that Intel would not know":   w.PublishEvaluation(w.Now().AddDate(1, 1, 0)),
		"one from before the first level": w.PublishEvaluation(w.Now().AddDate(0, 10, 0)),
		"an earlier day":                  w.MoveTo(w.Now().AddDate(0, 0, -1)),
		"today":                           w.MoveTo(w.Now()),
		"a distant day":                   w.MoveTo(w.Now().AddDate(5, 0, 0)),
	} {
		if !errors.Is(err, sim.ErrHistory) {
			t.Errorf("%s: got %v, want ErrHistory", what, err)
		}
	}
	if err := w.PublishEvaluation(day); err != nil {
		t.Fatal(err)
	}
	if err := w.PublishEvaluation(day); !errors.Is(err, sim.ErrHistory) {
		t.Errorf("the same again: %v", err)
	}
	if err := w.UpdateFirmware(strings.Repeat("m", 70<<10)); !errors.Is(err, sim.ErrHistory) {
		t.Errorf("more than the file can say: %v", err)
	}
	if _, err := sim.OpenWorld(name); err != nil {
		t.Errorf("after that: %v", err)
	}
	file := strings.TrimSuffix(name, ".json") + "-history.json"
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for what, bad := range map[string]string{
		"an unknown key": strings.Replace(string(good), `"ahead"`, `"behind"`, 1), "no day": strings.Replace(string(good), day.Format(time.DateOnly), "soon", 1),
		"a clock that goes back": strings.Replace(string(good), `"ahead": 0`, `"ahead": -1`, 1), "no JSON": "x", "too much": strings.Repeat(" ", 70<<10),
		"firmware to come": strings.Replace(string(good), `"firmware": {}`, `"firmware": {"a": 2}`, 1), "another version": strings.Replace(string(good), `"version": 1`, `"version": 2`, 1),
	} {
		if bad == string(good) {
			t.Fatalf("%s: nothing was changed in %s", what, good)
		}
		if err := os.WriteFile(file, []byte(bad), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := sim.OpenWorld(name); !errors.Is(err, sim.ErrFile) {
			t.Errorf("%s: OpenWorld = %v, want ErrFile", what, err)
		}
	}
}

// If the reader had to wait for a mutex, fake time would stand still, and the change would never end.
func TestWorldAnswersWhileAChangeWaitsForOtherProcesses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, err := sim.CreateWorld(filepath.Join(t.TempDir(), "world.json"))
		if err != nil {
			t.Fatal(err)
		}
		tomorrow := w.Now().AddDate(0, 0, 1)
		moved := make(chan error)
		go func() { moved <- w.MoveTo(tomorrow) }()
		synctest.Wait()
		if now := w.Now(); now.Before(tomorrow) {
			t.Errorf("the world's time is %v, want %v", now, tomorrow)
		}
		if err := <-moved; err != nil {
			t.Error(err)
		}
	})
}
