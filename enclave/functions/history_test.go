package functions

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// rollbackHost is a host that a test can restart on snapshots of its disk. Its callers always reach the most recently started Host.
type rollbackHost struct {
	*testHost
	files   *persisttest.Files
	callers []*client.Client
}

func newRollbackHost(t *testing.T, change ...func(*Config)) *rollbackHost {
	t.Helper()
	p := &rollbackHost{files: persisttest.NewFiles()}
	p.testHost = newLocalTestHost(t, append([]func(*Config){func(c *Config) { c.Files = p.files }}, change...)...)
	p.deploy("p", "v1", 1)
	return p
}

// RoundTrip implements http.RoundTripper.
func (p *rollbackHost) RoundTrip(r *http.Request) (*http.Response, error) {
	return handlerTransport{p.host.Handler()}.RoundTrip(r)
}

func (p *rollbackHost) newCaller() *client.Client {
	c := p.client("p", "v1")
	c.HTTP = &http.Client{Transport: p}
	p.callers = append(p.callers, c)
	return c
}

// switchTo leads all callers to another Host, and lets them fetch its session.
func (p *rollbackHost) switchTo(host *Host) {
	p.host = host
	for _, c := range p.callers {
		renewSession(p.t, c)
	}
}

// snapshotDisk returns what the disk has now.
func (p *rollbackHost) snapshotDisk() *persisttest.Files { return p.files.Clone() }

// restartOnDisk ends the runtime and starts it again on a disk.
func (p *rollbackHost) restartOnDisk(files *persisttest.Files) {
	p.t.Helper()
	if err := p.host.Close(); err != nil {
		p.t.Fatal(err)
	}
	p.files, p.cfg.Files = files, files
	p.startHost()
	p.switchTo(p.host)
}

// expectRollbackDetected checks that all kinds of requests of c fail with ErrOlderState before any function runs: reads, writes, calls without
// kv, asynchronous calls and queries for results.
func (p *rollbackHost) expectRollbackDetected(c *client.Client, what string) {
	p.t.Helper()
	ran := p.runner.ran.Load()
	for _, function := range []string{"get", "put", "echo"} {
		if e := expectRefusal(p.t, c, client.CodeOlderState, function, "a", "b"); !errors.Is(e, client.ErrOlderState) {
			p.t.Errorf("%s: %v, want ErrOlderState", what, e)
		}
	}
	if _, err := c.Start(p.t.Context(), "get", args("a")); !errors.Is(err, client.ErrOlderState) {
		p.t.Errorf("%s: asynchronous call: %v, want ErrOlderState", what, err)
	}
	if _, err := c.Result(p.t.Context(), client.Invocation(wire.NewInvocation())); !errors.Is(err, client.ErrOlderState) {
		p.t.Errorf("%s: a result: %v, want ErrOlderState", what, err)
	}
	if n := p.runner.ran.Load() - ran; n != 0 {
		p.t.Errorf("%s: %d functions ran, want 0", what, n)
	}
}

// Without rollback registers, every caller that has seen newer data detects a rollback, even after further writes on the old copy.
func TestCallersDetectARollback(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c, reader, late := p.newCaller(), p.newCaller(), p.newCaller()
	mustCall(t, c, "put", "a", "old")
	mustCall(t, late, "echo")
	old := p.snapshotDisk()
	mustCall(t, c, "put", "a", "new")
	checkResult(t, mustCall(t, reader, "get", "a"), `"new"`)
	newest := p.snapshotDisk()

	p.restartOnDisk(old)
	p.expectRollbackDetected(c, "who wrote")
	p.expectRollbackDetected(reader, "who only read")
	checkResult(t, mustCall(t, late, "get", "a"), `"old"`) // has seen nothing newer
	for range 5 {                                          // write on the old copy until it has more versions than the newest one
		mustCall(t, p.newCaller(), "put", "a", "forked")
	}
	p.restartOnDisk(p.snapshotDisk())
	mustCall(t, p.newCaller(), "put", "a", "forked")
	p.expectRollbackDetected(c, "written over")
	forked := p.snapshotDisk()

	p.restartOnDisk(newest)
	checkResult(t, mustCall(t, c, "get", "a"), `"new"`)
	checkResult(t, mustCall(t, reader, "get", "a"), `"new"`)
	mustCall(t, c, "put", "a", "newer")
	newest = p.snapshotDisk()

	// A caller can accept the fork. It then rejects the original history.
	p.restartOnDisk(forked)
	c.AcceptOlderStateUnsafe()
	checkResult(t, mustCall(t, c, "get", "a"), `"forked"`)
	p.restartOnDisk(newest)
	checkResult(t, mustCall(t, reader, "get", "a"), `"newer"`)
	p.expectRollbackDetected(c, "who has taken the older data")
}

// The untrusted host wipes the disk and replays the first deployment. Callers detect this, because the owner never deleted the
// project.
func TestHostDeletesData(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	mustCall(t, c, "put", "a", "1")
	p.restartOnDisk(persisttest.NewFiles())
	expectRefusal(t, c, client.CodeProjectNotFound, "get", "a")
	p.deploy("p", "v1", 1)
	p.expectRollbackDetected(c, "the first deployment again")
}

// The owner deletes a project on one host while a copy continues on another. The deletion does not cover the copy's later states,
// so a caller who has seen those still detects their loss.
func TestCopyOfADeletedProject(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c, before := p.newCaller(), p.newCaller()
	mustCall(t, c, "put", "a", "1")
	mustCall(t, before, "get", "a")
	left, moved := p.snapshotDisk(), p.snapshotDisk()
	p.restartOnDisk(moved)
	mustCall(t, c, "put", "a", "2")
	p.restartOnDisk(left)
	if _, err := p.ownerClient().Delete(t.Context(), p.owner, "p"); err != nil {
		t.Fatal(err)
	}
	p.deploy("p", "v1", 1)
	mustCall(t, before, "get", "a")
	p.expectRollbackDetected(c, "the first deployment again, where the project was deleted")
}

// A running Host remembers the newest state itself, so it detects a rollback even for a new caller.
func TestRunningHostDetectsARollback(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	old := p.snapshotDisk()
	mustCall(t, c, "put", "a", "1")
	newest := p.snapshotDisk()
	// put closes the project, and overwrites the running host's files with a snapshot.
	put := func(from *persisttest.Files) {
		t.Helper()
		if !p.host.pool.Evict() {
			t.Fatal("cannot close the project: it is still in use")
		}
		for _, name := range from.Names() {
			p.files.Set(name, from.Bytes(name))
		}
	}
	put(old)
	expectRefusal(t, p.newCaller(), client.CodeOlderState, "echo")
	p.expectRollbackDetected(c, "a caller who knows")
	put(newest)
	checkResult(t, mustCall(t, c, "get", "a"), `"1"`)
	if terms := p.countTerms(); terms != 0 {
		t.Errorf("%d terms have ended, want 0 because only one process had the project", terms)
	}
}

// countTerms returns the number of ended terms in the store. A term is the run of changes that one process has made.
func (p *rollbackHost) countTerms() int { return p.countKeys("p", "s/reign/") }

// Ordinary events, such as restarts, redeployments and failed writes, cause no false report of a rollback.
func TestHistoriesWithoutARollback(t *testing.T) {
	t.Parallel()
	for name, history := range map[string]func(t *testing.T, p *rollbackHost, c *client.Client){
		"restarts": func(t *testing.T, p *rollbackHost, c *client.Client) {
			for i := range 5 {
				p.restartOnDisk(p.files)
				if i%2 == 0 {
					mustCall(t, p.newCaller(), "put", "b", "1")
				}
			}
		},
		"another host, and back": func(t *testing.T, p *rollbackHost, c *client.Client) {
			p.restartOnDisk(p.snapshotDisk())
			mustCall(t, p.newCaller(), "put", "b", "1")
			mustCall(t, c, "get", "b")
			p.restartOnDisk(p.snapshotDisk())
			mustCall(t, p.newCaller(), "put", "b", "2")
		},
		"a new version": func(t *testing.T, p *rollbackHost, c *client.Client) {
			p.deploy("p", "v2", 2)
			p.deploy("p", "v1", 3)
		},
		"deleted by its owner and deployed anew": func(t *testing.T, p *rollbackHost, c *client.Client) {
			if _, err := p.ownerClient().Delete(t.Context(), p.owner, "p"); err != nil {
				t.Fatal(err)
			}
			p.deploy("p", "v1", 1)
		},
		"deleted twice, with a restart between": func(t *testing.T, p *rollbackHost, c *client.Client) {
			for range 2 {
				if _, err := p.ownerClient().Delete(t.Context(), p.owner, "p"); err != nil {
					t.Fatal(err)
				}
				p.restartOnDisk(p.snapshotDisk())
				p.deploy("p", "v1", 1)
			}
		},
		"a power loss": func(t *testing.T, p *rollbackHost, c *client.Client) {
			p.restartOnDisk(p.files.Crash(func(int) int { return 0 })) // no unsynced byte survives
		},
		"an answer that got lost": func(t *testing.T, p *rollbackHost, c *client.Client) {
			c.HTTP.Transport = replyDropper{p}
			if _, err := c.Call(t.Context(), "put", args("b", "1")); err == nil {
				t.Error("the call succeeded although its reply was dropped")
			}
			c.HTTP.Transport = p
		},
		"functions that fail": func(t *testing.T, p *rollbackHost, c *client.Client) {
			expectRefusal(t, c, client.CodeScript, "putThenThrow", "b", "1")
			expectRefusal(t, c, client.CodeStorageFull, "putAndSwallow", "b", "1")
		},
		"a disk that refuses a write": func(t *testing.T, p *rollbackHost, c *client.Client) {
			p.files.FailAt(1, false)
			if _, err := c.Call(t.Context(), "put", args("b", "1")); err == nil {
				t.Error("the call succeeded although the disk write failed")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newRollbackHost(t)
			writer, reader, idle := p.newCaller(), p.newCaller(), p.newCaller()
			mustCall(t, writer, "put", "a", "1")
			mustCall(t, reader, "get", "a")
			mustCall(t, idle, "echo")
			history(t, p, reader)
			for _, c := range []*client.Client{writer, reader, idle} {
				mustCall(t, c, "get", "a")
				mustCall(t, c, "put", "a", "2")
			}
		})
	}
}

// replyDropper delivers POST requests, and drops their responses.
type replyDropper struct{ http.RoundTripper }

func (l replyDropper) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.RoundTripper.RoundTrip(r)
	if err == nil && r.Method == http.MethodPost {
		resp.Body.Close()
		return nil, errors.New("lost")
	}
	return resp, err
}

// An unconfirmed write may or may not survive a restart, and neither case counts as a rollback. But the untrusted host cannot
// later substitute that state for what callers have seen since.
func TestFailedCommits(t *testing.T) {
	t.Parallel()
	for step := 1; ; step++ {
		p := newRollbackHost(t)
		c := p.newCaller()
		mustCall(t, c, "put", "a", "1")
		p.files.FailAt(step, true)
		_, failed := c.Call(t.Context(), "put", args("a", "unconfirmed"))
		p.files.FailAt(0, false)
		unconfirmed := p.snapshotDisk() // what the process had written
		p.restartOnDisk(p.files.Crash(func(int) int { return 0 }))
		mustCall(t, c, "echo")
		mustCall(t, c, "put", "b", "1")
		mustCall(t, c, "put", "b", "2")
		seen := p.snapshotDisk()
		p.restartOnDisk(unconfirmed)
		p.expectRollbackDetected(c, fmt.Sprint("step ", step))
		mustCall(t, p.newCaller(), "put", "b", "3")
		mustCall(t, p.newCaller(), "put", "b", "4")
		p.expectRollbackDetected(c, fmt.Sprint("written over after step ", step))
		p.restartOnDisk(seen)
		checkResult(t, mustCall(t, c, "get", "b"), `"2"`)
		if failed == nil {
			if step < 2 {
				t.Error("the injected disk fault never made a call fail")
			}
			return
		}
	}
}

// Repeated disk faults start no new terms, which would push older terms out of the store's bounded history.
func TestDiskFaultsDoNotEraseHistory(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	for i := range 20 {
		p.files.FailAt(1+i%3, false)
		_, _ = c.Call(t.Context(), "put", args("a", "1"))
		p.files.FailAt(0, false)
		mustCall(t, c, "put", "a", "2")
	}
	if n := p.countTerms(); n != 0 {
		t.Errorf("one process has made %d terms, want 1", n+1)
	}
}

// A caller that has seen the result of an asynchronous call detects a rollback to before that result.
func TestRollbackOfAnAsynchronousResultIsDetected(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	var before, accepted *persisttest.Files
	var id client.Invocation
	err := error(nil)
	for !errors.Is(err, client.ErrPending) { // retry until the snapshot was taken while the call was still pending
		before = p.snapshotDisk()
		if id, err = c.Start(t.Context(), "put", args("a", "1")); err != nil {
			t.Fatal(err)
		}
		accepted = p.snapshotDisk()
		_, err = c.Result(t.Context(), id)
	}
	for deadline := time.Now().Add(waitTimeout); ; {
		if _, err = c.Result(t.Context(), id); !errors.Is(err, client.ErrPending) || time.Now().After(deadline) {
			break
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	p.restartOnDisk(before)
	p.expectRollbackDetected(c, "a call that was taken is gone")
	p.restartOnDisk(accepted)
	if _, err := c.Result(t.Context(), id); !errors.Is(err, client.ErrOlderState) {
		t.Errorf("Result after a rollback to the pending call: %v, want ErrOlderState", err)
	}
}

// Scheduled runs cause no false report of a rollback, and their writes do not hide a real one.
func TestSchedulesNeitherFakeNorHideARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newRollbackHost(t)
		p.deployWithSettings("v1", 2, client.Settings{Schedules: []client.Schedule{{Every: 10 * time.Minute, Function: "add", Args: []byte(`["n"]`)}}})
		runs := func() {
			time.Sleep(time.Hour + time.Minute)
			synctest.Wait()
		}
		c := p.newCaller()
		runs()
		mustCall(t, c, "get", "n")
		old := p.snapshotDisk()
		runs()
		mustCall(t, c, "get", "n")
		p.restartOnDisk(p.snapshotDisk())
		runs()
		checkResult(t, mustCall(t, c, "get", "n"), `"`+strings.Repeat("x", 18)+`"`)
		p.restartOnDisk(old)
		for range 5 {
			runs()
		}
		p.expectRollbackDetected(c, "written over by a schedule")
		if err := p.host.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// A store remembers at most MaxTerms terms. It does not refuse callers whose state is from a term that it has dropped.
func TestForgottenTermsRefuseNoCaller(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	mustCall(t, c, "put", "a", "1")
	var seen []history.State
	p.editStore("p", func(tx *persist.Tx) error {
		for range history.MaxTerms + 50 {
			s, err := new(history.Terms).Advance(t.Context(), wire.ProjectID(p.projectID("p")), tx) // another process
			if err != nil {
				return err
			}
			seen = append(seen, s)
		}
		return nil
	})
	if n := p.countTerms(); n != history.MaxTerms {
		t.Errorf("the store remembers %d terms, want %d", n, history.MaxTerms)
	}
	p.editStore("p", func(tx *persist.Tx) error {
		for i, id := range seen {
			if err := history.CheckHas(tx, id); err != nil {
				t.Fatalf("state %d of %d is refused: %v", i, len(seen), err)
			}
		}
		forked := seen[len(seen)-1]
		forked[wire.IDSize]++ // the same project history and version, but from another process's term
		if err := history.CheckHas(tx, forked); !errors.Is(err, history.ErrPutBack) {
			t.Errorf("state from a fork: %v, want ErrPutBack", err)
		}
		return nil
	})
	mustCall(t, c, "get", "a")
}

// After the owner has transferred a project's history to another host, callers accept that host. A rollback from before the
// transfer is still detected.
func TestMovedHistory(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c, fooled := p.newCaller(), p.newCaller() // fooled makes a write that the rollback then discards
	mustCall(t, c, "put", "a", "1")
	old := p.snapshotDisk()
	mustCall(t, fooled, "put", "a", "2")
	p.restartOnDisk(old)
	mustCall(t, c, "put", "a", "3")
	mustCall(t, c, "put", "a", "4")
	exported, err := p.ownerClient().History(t.Context(), p.owner, "p")
	if err != nil {
		t.Fatal(err)
	}
	p.restartOnDisk(persisttest.NewFiles())
	p.deploy("p", "v1", 1)
	p.expectRollbackDetected(c, "before its owner says so")
	o := p.client("p", "v1")
	for range 2 {
		if err := o.Inherit(t.Context(), p.owner, "p", exported); err != nil {
			t.Fatal(err)
		}
	}
	mustCall(t, c, "put", "a", "5")
	p.expectRollbackDetected(fooled, "rolled back before the move")
	if err := o.Inherit(t.Context(), newOwnerKey(t), "p", exported); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("Inherit by another owner: %v, want ErrProjectNotFound", err)
	}
	for _, bad := range [][]byte{nil, {1}, make([]byte, 2*history.MaxTerms*len(history.State{}))} {
		if err := o.Inherit(t.Context(), p.owner, "p", bad); err == nil {
			t.Errorf("Inherit accepted an invalid history of %d bytes", len(bad))
		}
	}
}

// A store from a release without histories starts its history at the first call, even if that call only reads.
func TestStoresFromBeforeHistories(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	mustCall(t, p.newCaller(), "put", "a", "1")
	p.editStore("p", func(tx *persist.Tx) error { return tx.Delete([]byte("s/state")) })
	released := p.snapshotDisk()
	c := p.newCaller()
	mustCall(t, c, "get", "a")
	mustCall(t, c, "get", "a")
	p.restartOnDisk(released)
	p.expectRollbackDetected(c, "a copy of before")
}

// A call that loses its commit to another host leaves the caller's mark unchanged, so the caller can continue with the winner.
// A mark is the state token with which a caller detects a rollback.
func TestConflicts(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t, withRegisters)
	register := p.cfg.Registers(p.projectID("p")).(*persisttest.Register)
	c := p.newCaller()
	mustCall(t, c, "put", "a", "1")
	loser := p.host
	p.cfg.Files = p.snapshotDisk()
	p.startHost() // the first Host keeps running
	mustCall(t, p.newCaller(), "put", "a", "2")

	winner := p.host
	before := marksOf(c)
	p.switchTo(loser)
	for range 2 { // the conflict shows first at the register, and then when the store reopens
		expectRefusal(t, c, client.CodeStorageRolledBack, "put", "a", "3")
	}
	was, _ := loser.pool.Marks.Open(wire.ProjectID(p.projectID("p")), before[0])
	if is, ok := loser.pool.Marks.Open(wire.ProjectID(p.projectID("p")), marksOf(c)[0]); !ok || is != was || len(marksOf(c)) != 1 {
		t.Errorf("the caller's state is %x, want only the unchanged state %x", is, was)
	}
	p.switchTo(winner)
	checkResult(t, mustCall(t, c, "get", "a"), `"2"`)

	// A swap with an unknown outcome is resolved when the store reopens.
	for _, lost := range []func(){func() { register.Refuse = 2 }, func() { register.LoseAnswer = 2 }} {
		lost()
		expectRefusal(t, c, client.CodeStorage, "put", "a", "4")
		mustCall(t, c, "get", "a")
		mustCall(t, c, "put", "a", "5")
		checkResult(t, mustCall(t, c, "get", "a"), `"5"`)
	}
}

// A caller can switch between independent hosts as long as its calls use no kv. Once it has read data on one, it rejects the
// other.
func TestHostsWithoutCommonData(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	one := p.host
	p.cfg.Files = persisttest.NewFiles()
	p.startHost()
	p.deploy("p", "v1", 1)
	two := p.host
	for _, host := range []*Host{one, two, one} {
		p.switchTo(host)
		mustCall(t, c, "echo")
	}
	mustCall(t, c, "get", "a")
	p.switchTo(two)
	p.expectRollbackDetected(c, "other data")
}
