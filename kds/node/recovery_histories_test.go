package node

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// A host cuts the archive of a later epoch so short that no state is in it, and
// hides that epoch's roots: the epoch has been all the same, and its server is one
// that the operators must account for.
func TestACutArchiveStillSaysThatItsEpochWas(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		c := loseCluster(t)
		first := c.recoverOn("a", c.recovery(c.dead))
		c.awaitReady(first)
		first.Close()
		cut := filepath.Join(t.TempDir(), first.ServerID().String())
		copyDir(t, archiveDir(first), cut)
		segments, err := filepath.Glob(filepath.Join(cut, "*.records"))
		if err != nil || len(segments) != 1 {
			t.Fatalf("%v %v", segments, err)
		}
		if err := os.Truncate(segments[0], 1024); err != nil {
			t.Fatal(err)
		}
		for name, attack := range map[string]struct {
			change func(*api.RecoveryStatement)
			say    string
		}{
			"the epoch again": {func(s *api.RecoveryStatement) { s.Epoch = 2 }, "epoch 2 was already used"},
			"without accepting that it is lost": {func(s *api.RecoveryStatement) { s.Epoch, s.Accept = 3, api.AcceptSentence(true, false) },
				"epoch 2 has been opened after that of server"},
			"without a word on its server": {func(s *api.RecoveryStatement) {
				s.Epoch = 3
				s.Old = slices.DeleteFunc(s.Old, func(o api.OldServer) bool { return o.ServerID == api.ID(first.ServerID()) })
			}, "does not declare the fate of server " + first.ServerID().String()[:16]},
		} {
			r := c.recovery(c.dead)
			r.Archives = append(r.Archives, cut)
			r.Approve = c.approve(func(report *RecoveryReport, s *api.RecoveryStatement) {
				last := report.Archives[len(report.Archives)-1]
				if last.Problem == "" || last.Epoch != 2 || report.Archive(api.ID(first.ServerID())) != nil {
					t.Errorf("%s: the cut archive is reported as %+v", name, last)
				}
				s.Accept = api.AcceptSentence(false, true)
				attack.change(s)
			})
			if err := c.refusedRecovery("a", r); !errors.Is(err, ErrRecovery) || !strings.Contains(err.Error(), attack.say) {
				t.Errorf("%s: refused with %v", name, err)
			}
		}
	})
}

// A host names an old copy of a server's archive before the newer one: the newer
// one is what the server wrote.
func TestTheLongerOfTwoCopiesCounts(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		c := loseCluster(t)
		id, err := api.ParseID(filepath.Base(c.old))
		if err != nil {
			t.Fatal(err)
		}
		var seen []api.ID
		for _, oldFirst := range []bool{true, false} {
			r := c.recovery(c.dead)
			if oldFirst {
				r.Archives = append([]string{c.old}, r.Archives...)
			} else {
				r.Archives = append(r.Archives, c.old)
			}
			r.Approve = func(_ context.Context, report *RecoveryReport, _ error) (*RecoveryApprovals, error) {
				a := report.Archive(id)
				if a == nil || a.Verdict == "" || a.Path == c.old {
					t.Errorf("old copy first %t: %+v", oldFirst, a)
					return nil, errOperator
				}
				seen = append(seen, a.Head)
				return nil, errOperator
			}
			if err := c.refusedRecovery("a", r); !errors.Is(err, errOperator) {
				t.Error(err)
			}
		}
		if len(seen) != 2 || seen[0] != seen[1] {
			t.Errorf("the order of the copies decides: %v", seen)
		}
	})
}

// The disk takes no final checkpoint when the epoch ends; people mend it, and the
// server can be named as stopped with proof all the same.
func TestTheFinalCheckpointIsWrittenOnceTheDiskTakesIt(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newLostSite(t)
		a := l.found("a")[0]
		name := filepath.Join(a.cfg.DataDir, FinalFile(api.ID(a.ServerID())))
		if err := os.Mkdir(name, 0o700); err != nil {
			t.Fatal(err)
		}
		l.stop()
		poll(t, "the end has been applied", func() bool { return errors.Is(a.checkReadiness(t.Context()), ErrEnded) })
		time.Sleep(300 * time.Millisecond)
		if at, err := os.Stat(name); err != nil || !at.IsDir() {
			t.Fatal("it was written all the same")
		}
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
		l.awaitFinals()
	})
}

// An old copy is chosen beside newer archives. That a lost server may go on is accepted, in words, and does not stand for
// what the newer ones hold; the words for that do, and then the epoch opens, without it.
func TestWordsAreForOneLoss(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		c := loseCluster(t)
		old, err := api.ParseID(filepath.Base(c.old))
		if err != nil {
			t.Fatal(err)
		}
		r := c.withOld()
		calls := 0
		r.Approve = func(_ context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			calls++
			a := report.Archive(old)
			if a == nil || a.Refused != "" || !strings.Contains(a.Leaves, "is not the newest") || report.Archive(report.Newest).Leaves != "" {
				t.Errorf("the old copy in the report: %+v", a)
			}
			s := c.statement(report)
			s.Source = a.Source()
			switch calls {
			case 1:
				at := slices.IndexFunc(s.Old, func(o api.OldServer) bool { return o.ServerID != old })
				s.Old[at].Fate, s.Accept = api.FateLost, api.AcceptSentence(true, false)
			case 2:
				if !errors.Is(refused, ErrRecovery) || !strings.Contains(refused.Error(), "is not the newest") {
					t.Errorf("words about something else: %v", refused)
				}
				s.Accept = api.AcceptSentence(false, true)
			default:
				return nil, errors.Join(errOperator, refused)
			}
			return c.sign(s, c.keys[:2]...)
		}
		first := c.recoverOn("a", r)
		c.awaitReady(first)
		if v := first.replica.machine.View(); v.Epoch != 2 || v.Log.Size >= c.receipt.TreeSize+1 || calls != 2 {
			t.Errorf("epoch %d with %d releases after %d statements; the receipt is of %d", v.Epoch, v.Log.Size, calls, c.receipt.TreeSize)
		}
	})
}

// Epoch 2 is lost with its root, and its archive is shown: the first root tells its epoch, and does not open it. The operators
// go back to epoch 1, in words. The report names every server that they must account for then, also those of epoch 1 whose
// slot a boot of epoch 2 has taken: whoever signs can name no others.
func TestReportNamesTheServersOfOlderEpochs(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newLostSite(t)
		l.found("a", "b", "c")
		l.settled()
		dead := l.crash()
		first := l.recoverOn("a", l.recovery(dead))
		l.awaitReady(first)
		first.Close()
		l.nodes = nil

		r := l.recovery(dead)
		r.Archives = append(r.Archives, archiveDir(first))
		r.Approve = func(_ context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			if refused != nil {
				return nil, errors.Join(errOperator, refused)
			}
			if a := report.Archives[len(report.Archives)-1]; a.Epoch != 2 || !strings.Contains(a.Problem, "node's newest roots-") {
				t.Errorf("the newest: %+v", a)
			}
			s := l.statement(report)
			a := report.Archive(api.ID(dead[0].ServerID()))
			s.Epoch, s.Source, s.Generation, s.Accept = 3, a.Source(), a.Generation+1, api.AcceptSentence(false, true)
			return l.sign(s, l.keys[:2]...)
		}
		n := l.recoverOn("b", r)
		l.awaitReady(n)
		if v := n.replica.machine.View(); v.Epoch != 3 || v.Generation != 2 {
			t.Errorf("epoch %d, generation %d", v.Epoch, v.Generation)
		}
	})
}

// Two archives go on to an entry that only a newer build understands, and the third is an old copy from before a release. A
// recovery by this build can use the old copy alone: that the others go on is told, and what they hold is lost in words only.
func TestNewerHistoryThatThisBuildCannotReplay(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		c := copiedCluster(t)
		if _, _, err := c.leader().replica.store.Load().Propose(t.Context(), []byte{0xff}); !errors.Is(translateStoreError(err), state.ErrHalted) {
			t.Fatalf("an entry that nobody here understands: %v", err)
		}
		poll(t, "all have the entry, and halt", func() bool {
			return !slices.ContainsFunc(c.nodes, func(n *running) bool { return !n.replica.store.Load().Halted() })
		})
		c.dead = c.crash()
		r := c.withOld()
		calls := 0
		r.Approve = func(_ context.Context, report *RecoveryReport, refused error) (*RecoveryApprovals, error) {
			a := report.Archive(report.Newest)
			if a == nil || a.LogSize >= c.receipt.TreeSize || !strings.Contains(a.Leaves, "cannot be used") {
				t.Errorf("the old copy in the report: %+v", a)
			}
			s := c.statement(report)
			switch calls++; {
			case calls == 1:
			case calls == 2 && errors.Is(refused, ErrRecovery) && strings.Contains(refused.Error(), "the build that wrote it"):
				s.Accept = api.AcceptSentence(false, true)
			default:
				return nil, errors.Join(errOperator, refused)
			}
			return c.sign(s, c.keys[:2]...)
		}
		first := c.recoverOn("a", r)
		c.awaitReady(first)
		if calls != 2 {
			t.Errorf("the epoch was opened after %d statements", calls)
		}
	})
}

// Epoch 2 expels the code of all nodes and is lost; epoch 3 goes on from before it, and operators let that code run on. Its last
// server lives. Whoever shows archive and roots of epoch 2 beside it finds that server expelled: it is told by which epoch, and that
// it may leave that one away. Then the new epoch continues what lives.
func TestPolicyOfAnEpochThatWasLeftBehind(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := survivorSite(t)
		l.found("a", "b", "c")
		l.settled()
		dead := l.crash()
		open := func(slot string, epoch uint64) *running {
			r := l.recovery(dead)
			r.Approve = l.approve(func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = epoch })
			n := l.recoverOn(slot, r)
			l.awaitReady(n)
			return n
		}
		lost := open("a", 2)
		l.changePolicy(newImage())
		lost.Close()
		l.nodes = nil
		alive := open("b", 3)
		other := l.run(l.config("c", l.launch("machine-c", nodeImage)))
		l.awaitReady(other)
		l.settled()
		l.lose(alive)

		both := l.fromSurvivors([]*running{lost, other}, []*running{alive}, nil)
		shares := l.recovery([]*running{lost, other})
		both.Shares, both.Wrapped = shares.Shares, shares.Wrapped
		both.Approve = func(_ context.Context, report *RecoveryReport, _ error) (*RecoveryApprovals, error) {
			if why := report.Archives[0].Problem; !words("revoked its code", "version 2", "of epoch 2", "do not name its archives")(errors.New(why)) {
				t.Errorf("a survivor that a policy of before expels: %q", why)
			}
			return nil, errOperator
		}
		if err := l.refusedRecovery("a", both); !errors.Is(err, errOperator) {
			t.Error(err)
		}
		without := l.fromSurvivors([]*running{other}, []*running{alive}, func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = 5 })
		n := l.recoverOn("a", without)
		l.awaitReady(n)
		if v := n.replica.machine.View(); v.Epoch != 5 || v.NodePolicy != 1 {
			t.Errorf("epoch %d, node policy %d", v.Epoch, v.NodePolicy)
		}
	})
}

// A recovery cannot make its archive, as when the archive server is down. It must leave no roots: they would tell of a lost epoch.
func TestRecoveryWithoutArchiveLosesNothing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newLostSite(t)
	l.found("a")
	dead := l.crash()
	cfg := l.recoverConfig("a", l.recovery(dead))
	down := errors.New("the archive server is down")
	cfg.Archive = func(string, raftstore.ServerID) (raftstore.Archive, error) { return nil, down }
	if err := <-l.run(cfg).done; !errors.Is(err, down) {
		t.Fatal(err)
	}
	l.crash()
	left, err := filepath.Glob(filepath.Join(cfg.DataDir, WrappedPattern))
	if err != nil {
		t.Fatal(err)
	}
	r := l.recovery(dead)
	r.Wrapped = append(r.Wrapped, left...)
	r.Approve = l.approve(func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = 3 })
	l.awaitReady(l.recoverOn("a", r))
}

// A recovery ends after its roots are on the disk, and before its first record. The next one cannot tell that from a hidden epoch.
func TestRecoveryThatLeavesOnlyItsRoots(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newLostSite(t)
	l.found("a")
	want, _ := l.keyOf(l.client(l.endpoints()...), 1)
	dead := l.crash()
	cfg := l.recoverConfig("a", l.recovery(dead))
	cfg.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := file.Create(dir, id)
		return &shortArchive{a, 0}, err
	}
	<-l.run(cfg).done
	l.crash()
	left, err := filepath.Glob(filepath.Join(cfg.DataDir, WrappedPattern))
	if err != nil || len(left) != 1 {
		t.Fatal(left, err)
	}
	third := func(wrapped ...string) *Recovery {
		r := l.recovery(dead)
		r.Wrapped = append(r.Wrapped, wrapped...)
		r.Approve = l.approve(func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = 3 })
		return r
	}
	if err := l.refusedRecovery("a", third(left...)); !words("epoch 2 has been opened", filepath.Base(left[0]))(err) {
		t.Errorf("with the roots of epoch 2: %v", err)
	}
	n := l.recoverOn("a", third())
	l.awaitReady(n)
	if got, _ := l.keyOf(l.client(n.APIAddr()), 1); !bytes.Equal(got, want) {
		t.Error("the key is another")
	}
}

// Operators give up a new build's epoch, and recover with a build below level 14. The roots that were given up stay on a disk.
func TestEarlierBuildOpensAnEpochAfterANewOne(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newLostSite(t)
	withLevel := func(level uint64) { l.tune = func(n *Node) { n.replica.level = level } }
	withLevel(13)
	l.found("a")
	first := l.crash()
	l.tune = l.net.attach
	l.awaitReady(l.recoverOn("a", l.recovery(first)))
	givenUp := l.crash()

	withLevel(13)
	r := l.recovery(first)
	r.Approve = l.approve(func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = 3 })
	l.awaitReady(l.recoverOn("a", r))
	want, _ := l.keyOf(l.client(l.endpoints()...), 2)
	third := l.crash()

	l.tune = l.net.attach
	r = l.recovery(slices.Concat(third, givenUp))
	r.Approve = func(_ context.Context, report *RecoveryReport, _ error) (*RecoveryApprovals, error) {
		return nil, errors.New(report.Archives[0].Problem)
	}
	if err := l.refusedRecovery("a", r); !words("start again without", filepath.Base(wrappedOf(givenUp[0])))(err) {
		t.Errorf("with the roots that were given up: %v", err)
	}
	r = l.recovery(slices.Concat(third, givenUp))
	r.Wrapped = r.Wrapped[:1]
	n := l.recoverOn("a", r)
	l.awaitReady(n)
	if got, _ := l.keyOf(l.client(n.APIAddr()), 2); !bytes.Equal(got, want) {
		t.Error("the key of epoch 3 is another")
	}
}

// A survivor of an epoch with its own root has stopped for a recovery that broke off. The next one has shares, and must still ask it for that root.
func TestStoppedSurvivorShowsItsRootAgain(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := survivorSite(t)
	l.found("a", "b")
	l.settled()
	first := l.crash()
	l.awaitReady(l.recoverOn("a", l.recovery(first)))
	l.awaitReady(l.run(l.config("b", l.launch("machine-b", nodeImage))))
	want, _ := l.keyOf(l.client(l.endpoints()...), 2)
	l.settled()
	alive := l.nodes[1]
	dead := l.lose(alive)
	broken := l.claimant("a")
	if err := broken.ask(alive, broken.statement(alive, func(s *api.RecoveryStatement) { s.Generation = 3 }), l.keys[:2]...); err != nil {
		t.Fatal(err)
	}
	r := l.fromSurvivors(first, []*running{alive}, func(_ *RecoveryReport, s *api.RecoveryStatement) { s.Epoch = 4 })
	shares := l.recovery(slices.Concat(first, dead))
	r.Shares, r.Wrapped = shares.Shares, shares.Wrapped
	n := l.recoverOn("a", r)
	l.awaitReady(n)
	if got, _ := l.keyOf(l.client(n.APIAddr()), 2); !bytes.Equal(got, want) {
		t.Error("the key of epoch 2 is another")
	}
}
