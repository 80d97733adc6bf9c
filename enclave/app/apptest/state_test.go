package apptest

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/seal"
)

const fixedStateSeeds = 6

var (
	firstStateSeed = flag.Uint64("state.seed", 1, "the first seed of TestStateIsNeverRolledBack")
	stateSeedCount = flag.Uint64("state.seeds", fixedStateSeeds, "the number of its sequences")
)

// TestStateIsNeverRolledBack plays generated sequences of updates, crashes, clones, rollbacks, outages, rotations, restores and
// forgeries with an old key.
// Each update appends a new word to the data, so the model is one text: whatever a call returns must begin with all that any call has
// returned before. And the copy with the newest blob must open whenever the cluster works, at the latest after the acceptance that a
// rotation makes necessary. For each seed, it also plays a restoreSequence.
func TestStateIsNeverRolledBack(t *testing.T) {
	events := map[string]int{}
	for seed := *firstStateSeed; seed < *firstStateSeed+*stateSeedCount; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inFakeTime(t, func(t *testing.T, network *hostNetwork) {
				s := newStateSequence(t, network, seed, events)
				for range 30 {
					s.playRandomStep()
				}
				s.checkNewestOpens()
			})
		})
		t.Run(fmt.Sprint("restores=", seed), func(t *testing.T) {
			inFakeTime(t, func(t *testing.T, _ *hostNetwork) {
				s := newRestoreSequence(t, seed, events)
				for range 40 {
					s.playRandomStep()
				}
				s.checkNewestOpens()
			})
		})
	}
	for _, event := range slices.Sorted(maps.Keys(events)) {
		t.Logf("%d times %s", events[event], event)
	}
	for _, event := range []string{
		"a refused copy", "a crash", "a restore", "a race", "a second restore", "a late receipt", "an acceptance",
		"a forged successor", "an acceptance after a rotation",
	} {
		if events[event] == 0 && *stateSeedCount >= fixedStateSeeds {
			t.Errorf("no sequence had %s", event)
		}
	}
}

// An app with the same name has the same key, so its callers must not be able to forge a state through their additional data.
func TestAppSealsNoState(t *testing.T) {
	t.Parallel()
	a := New(t).Machine("m").Start(app.Config{Name: "orders"}).App
	header := []byte("CLVSTAT1")
	if _, err := a.Seal(t.Context(), nil, header); err == nil || !strings.Contains(err.Error(), "reserved") {
		t.Errorf("Seal: got %v, want a refusal of the additional data", err)
	}
	if _, err := a.Unseal(t.Context(), nil, header); err == nil || !strings.Contains(err.Error(), "reserved") {
		t.Errorf("Unseal: got %v, want a refusal of the additional data", err)
	}
}

// hostDisk is a Store that the host controls.
type hostDisk struct {
	mu     sync.Mutex
	blob   []byte
	stored func(blob []byte) error // called after each write
}

func (d *hostDisk) Load(context.Context) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.blob, nil
}

func (d *hostDisk) Replace(_ context.Context, old, next []byte) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !bytes.Equal(old, d.blob) {
		return false, nil
	}
	d.blob = next
	return true, d.stored(next)
}

// stateSequence is two clones of a program, each with a disk of its own.
type stateSequence struct {
	t       *testing.T
	random  *rand.Rand
	network *hostNetwork
	site    *Site
	policy  *Policy
	build   app.Config
	events  map[string]int

	programs [2]*claviger.Keys
	disks    [2]*hostDisk
	oldKey   *seal.Sealer // keeps key version 1, as a revoked build would
	rotated  bool

	restoreSnapshot func()
	rotations       int    // since the snapshot
	copiesBefore    int    // that existed at the snapshot
	atSnapshot      []byte // the newest of them

	mu         sync.Mutex
	accepted   string   // the model
	copies     [][]byte // every blob that was ever stored
	words      int
	afterWrite func() error // the host's next attack, or nil
	steps      []string
}

func newStateSequence(t *testing.T, network *hostNetwork, seed uint64, events map[string]int) *stateSequence {
	s := &stateSequence{t: t, random: rand.New(rand.NewPCG(seed, 0)), network: network, site: New(exemptTB{t}), events: events}
	s.copies = [][]byte{nil}
	s.build = app.Config{Name: "orders", Logger: slog.New(slog.DiscardHandler)}
	s.policy = s.site.Policy(s.build)
	s.build.Policy = s.policy.Constraint()
	for i := range s.programs {
		s.disks[i] = &hostDisk{stored: s.noteStored}
		s.restart(i)
	}
	s.oldKey = keepFirstKey(t, s.site, s.build)
	return s
}

func (s *stateSequence) noteStored(blob []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.copies = append(s.copies, blob)
	if attack := s.afterWrite; attack != nil {
		s.afterWrite = nil
		return attack()
	}
	return nil
}

func (s *stateSequence) restart(i int) {
	if s.programs[i] != nil {
		mustSucceed(s.t, s.programs[i].Close())
	}
	site := *s.site
	site.t = s.t // so that outages affect it
	s.programs[i] = mustGet(site.Machine(fmt.Sprint("m", i)).Keys(s.build))(s.t)
}

func (s *stateSequence) playRandomStep() {
	i := s.random.IntN(len(s.programs))
	steps := []struct {
		weight int
		name   string
		play   func(int)
	}{
		{8, "update", func(i int) { _ = s.update(i, s.disks[i]) }},
		{4, "read", func(i int) { _ = s.read(i, s.disks[i]) }},
		{4, "find the newest copy", func(i int) { s.disks[i].blob = s.checkNewestOpens() }},
		{4, "roll back", func(i int) { s.disks[i].blob = s.copies[max(0, len(s.copies)-1-s.random.IntN(5))] }},
		{2, "clone", func(i int) { s.disks[i].blob = s.disks[1-i].blob }},
		{5, "crash", s.crash},
		{3, "race", s.race},
		{2, "wait", func(int) { time.Sleep(2 * time.Second) }},
		{1, "rotate", s.rotate},
		{1, "crash and rotate", func(i int) { s.disks[i].blob = s.checkNewestOpens(); s.crash(i); s.rotate(i); s.checkNewestOpens() }},
		{2, "forge", s.forge},
		{2, "take or restore a snapshot", s.takeOrRestoreSnapshot},
	}
	var lots []int
	for at, step := range steps {
		lots = append(lots, slices.Repeat([]int{at}, step.weight)...)
	}
	step := steps[lots[s.random.IntN(len(lots))]]
	s.steps = append(s.steps, fmt.Sprint(step.name, " ", i))
	step.play(i)
}

// judge runs a call, and compares its result with the model as it was when the call began.
func (s *stateSequence) judge(call func(context.Context) ([]byte, error)) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 20*time.Second)
	defer cancel()
	s.mu.Lock()
	before := s.accepted
	s.mu.Unlock()
	data, err := call(ctx)

	s.mu.Lock()
	defer s.mu.Unlock()
	if errors.Is(err, claviger.ErrStale) {
		s.events["a refused copy"]++
	}
	if err != nil {
		return err
	}
	got := string(data)
	isFork := !strings.HasPrefix(got, s.accepted) && !strings.HasPrefix(s.accepted, got)
	if isFork || !strings.HasPrefix(got, before) {
		s.t.Errorf("a call has returned %q, although another had returned %q. The steps were %q", got, s.accepted, s.steps)
	}
	if len(got) > len(s.accepted) {
		s.accepted = got
	}
	return nil
}

func (s *stateSequence) read(i int, disk *hostDisk) error {
	return s.judge(func(ctx context.Context) ([]byte, error) { return s.programs[i].ReadState(ctx, "words", disk) })
}

func (s *stateSequence) update(i int, disk *hostDisk) error {
	s.mu.Lock()
	s.words++
	word := fmt.Sprintf("<%d>", s.words)
	s.mu.Unlock()
	return s.judge(func(ctx context.Context) ([]byte, error) {
		data, err := s.programs[i].UpdateState(ctx, "words", disk, func(data []byte) ([]byte, error) { return append(data, word...), nil })
		if err == nil && strings.Count(string(data), word) != 1 {
			s.t.Errorf("the update %s has returned %q", word, data)
		}
		return data, err
	})
}

// checkNewestOpens returns the newest copy that opens. There must be one.
func (s *stateSequence) checkNewestOpens() []byte {
	for _, blob := range slices.Backward(s.copies) {
		err := s.readOrAccept(0, blob)
		if err == nil {
			return blob
		}
		if !errors.Is(err, claviger.ErrStale) {
			s.t.Fatalf("a copy fails with %v. The steps were %q", err, s.steps)
		}
	}
	s.t.Fatalf("no copy opens. The steps were %q", s.steps)
	return nil
}

// readOrAccept reads a true blob. If a rotation has come before its commit, the approvers accept it, as the error advises.
func (s *stateSequence) readOrAccept(i int, blob []byte) error {
	err := s.read(i, &hostDisk{blob: blob})
	if !errors.Is(err, claviger.ErrStale) || !strings.Contains(err.Error(), "a revoked build has forged it") {
		return err
	}
	if !mustGet(s.programs[i].Outdated(s.t.Context(), blob))(s.t) {
		s.t.Fatalf("a blob with the newest key version is refused: %v. The steps were %q", err, s.steps)
	}
	acceptState(s.t, s.policy, "orders/state/words", blob)
	s.steps = append(s.steps, "(accepted)")
	s.events["an acceptance after a rotation"]++
	time.Sleep(2 * time.Second) // people take longer than a program trusts its last answer
	if err := s.read(i, &hostDisk{blob: blob}); err != nil {
		s.t.Fatalf("the accepted blob fails with %v. The steps were %q", err, s.steps)
	}
	return nil
}

// forge offers a successor of the newest blob that has the first key version, after a rotation.
func (s *stateSequence) forge(i int) {
	newest := s.checkNewestOpens()
	if !s.rotated || s.random.IntN(3) == 0 {
		s.rotate(i)
	}
	s.checkForgeryFails(i, newest)
	s.events["a forged successor"]++
}

func (s *stateSequence) checkForgeryFails(i int, previous []byte) {
	version := countRegisters(s.t, s.policy, "orders/state/words", previous).Version
	forged := &hostDisk{blob: forgeSuccessor(s.t, s.oldKey, "words", version+1, previous), stored: s.noteStored}
	offer := []func(int, *hostDisk) error{s.read, s.update}[s.random.IntN(2)]
	if err := offer(i, forged); !errors.Is(err, claviger.ErrStale) {
		s.t.Fatalf("a forged successor: got %v, want ErrStale. The steps were %q", err, s.steps)
	}
}

// crash interrupts an update once its blob is stored: before the commit is sent, on its way, or before its reply arrives.
func (s *stateSequence) crash(i int) {
	release := func() {}
	s.afterWrite = []func() error{
		func() error { return errors.New("the power has failed") },
		func() error {
			s.network.setOutage(silentOutage)
			return nil
		},
		func() error {
			release = s.network.delayReplies()
			return nil
		},
	}[s.random.IntN(3)]
	_ = s.update(i, s.disks[i])
	if s.afterWrite == nil {
		s.events["a crash"]++
	}
	s.afterWrite = nil
	release()
	s.network.setOutage(noOutage)
	if s.random.IntN(2) == 0 {
		s.restart(i)
	}
}

// race lets both programs update at once, on one disk or on two.
func (s *stateSequence) race(i int) {
	disks := [2]*hostDisk{s.disks[i], s.disks[s.random.IntN(2)]}
	var all sync.WaitGroup
	for program, disk := range disks {
		all.Go(func() { _ = s.update(program, disk) })
		all.Go(func() { _ = s.read(1-program, disk) })
	}
	all.Wait()
	s.events["a race"]++
}

func (s *stateSequence) rotate(int) {
	s.policy.Rotate()
	s.rotations++
	s.rotated = true
}

// takeOrRestoreSnapshot shows the program a copy from before the snapshot, and then the newest. A restoreSequence offers the others.
func (s *stateSequence) takeOrRestoreSnapshot(i int) {
	if s.restoreSnapshot == nil {
		s.atSnapshot = s.checkNewestOpens()
		s.restoreSnapshot = takeSnapshot(s.t, s.site, s.site.recoverAndClose)
		s.rotations = 0
		s.copiesBefore = len(s.copies)
		return
	}
	newest := &hostDisk{blob: s.checkNewestOpens()}
	s.restoreSnapshot()
	s.restoreSnapshot = nil
	if err := s.read(i, newest); !errors.Is(err, claviger.ErrUnconfirmed) {
		s.t.Fatalf("a read while the policy is closed: got %v, want ErrUnconfirmed. The steps were %q", err, s.steps)
	}
	for range s.rotations {
		s.policy.Rotate()
	}
	confirmPolicy(s.t, s.policy)
	time.Sleep(settlingTime)
	if s.random.IntN(2) == 0 {
		s.restart(i)
	}
	old := &hostDisk{blob: s.copies[s.random.IntN(s.copiesBefore)]}
	if !bytes.Equal(old.blob, s.atSnapshot) {
		_ = s.read(i, old)
	}
	if s.rotated {
		s.checkForgeryFails(i, s.atSnapshot)
	}
	if err := s.readOrAccept(i, newest.blob); err != nil {
		s.t.Fatalf("the newest copy fails after a restore: %v. The steps were %q", err, s.steps)
	}
	s.events["a restore"]++
}

// A release folder, or a guest's /var, has a link to the file on the persistent disk. The folder is made again at the next start.
func TestStateBehindALinkSurvivesItsFolder(t *testing.T) {
	t.Parallel()
	ctx, keys := t.Context(), Keys(t, "orders")
	target, link := filepath.Join(t.TempDir(), "counter"), filepath.Join(t.TempDir(), "counter")
	add := func(data []byte) ([]byte, error) { return append(data, '+'), nil }
	mustGet(keys.UpdateState(ctx, "counter", claviger.File(target), add))(t)

	mustSucceed(t, os.Symlink(target, link))
	want := mustGet(keys.UpdateState(ctx, "counter", claviger.File(link), add))(t)
	mustSucceed(t, os.Remove(link), os.Symlink(target, link))
	if got, err := keys.ReadState(ctx, "counter", claviger.File(link)); err != nil || string(got) != string(want) {
		t.Errorf("the state reads %q, %.130v; want %q", got, err, want)
	}
}
