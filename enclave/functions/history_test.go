package functions

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// past is a host that a test can restart on snapshots of its disk. Its callers always reach the most recently started Host.
type past struct {
	*world
	files *persisttest.Files
}

func newPast(t *testing.T, change ...func(*Config)) *past {
	t.Helper()
	p := &past{files: persisttest.NewFiles()}
	p.world = newLocalWorld(t, append([]func(*Config){func(c *Config) { c.Files = p.files }}, change...)...)
	p.deploy("p", "v1", 1)
	return p
}

// RoundTrip implements http.RoundTripper.
func (p *past) RoundTrip(r *http.Request) (*http.Response, error) {
	return local{p.host.Handler()}.RoundTrip(r)
}

func (p *past) caller() *Client {
	c := p.client("p", "v1")
	c.HTTP = &http.Client{Transport: p}
	return c
}

// copy returns what the disk has now.
func (p *past) copy() *persisttest.Files { return p.files.Clone() }

// boot ends the runtime and starts it again on a disk.
func (p *past) boot(files *persisttest.Files) {
	p.t.Helper()
	if err := p.host.Close(); err != nil {
		p.t.Fatal(err)
	}
	p.files, p.cfg.Files = files, files
	p.start()
}

// notices checks that all kinds of requests of c fail with ErrOlderState before any function runs: reads, writes, calls without
// kv, asynchronous calls and queries for results.
func (p *past) notices(c *Client, what string) {
	p.t.Helper()
	ran := p.runner.ran.Load()
	for _, function := range []string{"get", "put", "echo"} {
		if e := refused(p.t, c, CodeOlderState, function, "a", "b"); !errors.Is(e, ErrOlderState) {
			p.t.Errorf("%s: %v, want ErrOlderState", what, e)
		}
	}
	if _, err := c.Start(p.t.Context(), "get", args("a")); !errors.Is(err, ErrOlderState) {
		p.t.Errorf("%s: asynchronous call: %v, want ErrOlderState", what, err)
	}
	if _, err := c.Result(p.t.Context(), Invocation(wire.NewInvocation())); !errors.Is(err, ErrOlderState) {
		p.t.Errorf("%s: a result: %v, want ErrOlderState", what, err)
	}
	if n := p.runner.ran.Load() - ran; n != 0 {
		p.t.Errorf("%s: %d functions ran, want 0", what, n)
	}
}

// Without rollback registers, every caller that has seen newer data detects a rollback, even after further writes on the old copy.
func TestHostPutsBackOldData(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c, reader, late := p.caller(), p.caller(), p.caller()
	call(t, c, "put", "a", "old")
	call(t, late, "echo")
	old := p.copy()
	call(t, c, "put", "a", "new")
	want(t, call(t, reader, "get", "a"), `"new"`)
	newest := p.copy()

	p.boot(old)
	p.notices(c, "who wrote")
	p.notices(reader, "who only read")
	want(t, call(t, late, "get", "a"), `"old"`) // has seen nothing newer
	for range 5 {                               // write on the old copy until it has more versions than the newest one
		call(t, p.caller(), "put", "a", "forked")
	}
	p.boot(p.copy())
	call(t, p.caller(), "put", "a", "forked")
	p.notices(c, "written over")
	forked := p.copy()

	p.boot(newest)
	want(t, call(t, c, "get", "a"), `"new"`)
	want(t, call(t, reader, "get", "a"), `"new"`)
	call(t, c, "put", "a", "newer")
	newest = p.copy()

	// A caller can accept the fork. It then rejects the original history.
	p.boot(forked)
	c.AcceptOlderStateUnsafe()
	want(t, call(t, c, "get", "a"), `"forked"`)
	p.boot(newest)
	want(t, call(t, reader, "get", "a"), `"newer"`)
	p.notices(c, "who has taken the older data")
}

// The untrusted host wipes the disk and replays the first deployment. Callers detect this, because the owner never deleted the
// project.
func TestHostDeletesData(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	call(t, c, "put", "a", "1")
	p.boot(persisttest.NewFiles())
	refused(t, c, CodeProjectNotFound, "get", "a")
	p.deploy("p", "v1", 1)
	p.notices(c, "the first deployment again")
}

// The owner deletes a project on one host while a copy continues on another. The deletion does not cover the copy's later states,
// so a caller who has seen those still detects their loss.
func TestCopyOfADeletedProject(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c, before := p.caller(), p.caller()
	call(t, c, "put", "a", "1")
	call(t, before, "get", "a")
	left, moved := p.copy(), p.copy()
	p.boot(moved)
	call(t, c, "put", "a", "2")
	p.boot(left)
	if _, err := p.owned().Delete(t.Context(), p.owner, "p"); err != nil {
		t.Fatal(err)
	}
	p.deploy("p", "v1", 1)
	call(t, before, "get", "a")
	p.notices(c, "the first deployment again, where the project was deleted")
}

// A running Host remembers the newest state itself, so it detects a rollback even for a new caller.
func TestHostPutsBackOldDataOfARunningHost(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	old := p.copy()
	call(t, c, "put", "a", "1")
	newest := p.copy()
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
	refused(t, p.caller(), CodeOlderState, "echo")
	p.notices(c, "a caller who knows")
	put(newest)
	want(t, call(t, c, "get", "a"), `"1"`)
	if terms := p.terms(); terms != 0 {
		t.Errorf("%d terms have ended, want 0 because only one process had the project", terms)
	}
}

// terms returns the number of ended terms in the store. A term is the run of changes that one process has made.
func (p *past) terms() int { return p.countKeys("p", "s/reign/") }

// Ordinary events, such as restarts, redeployments and failed writes, cause no false report of a rollback.
func TestHistoriesWithoutARollback(t *testing.T) {
	t.Parallel()
	for name, history := range map[string]func(t *testing.T, p *past, c *Client){
		"restarts": func(t *testing.T, p *past, c *Client) {
			for i := range 5 {
				p.boot(p.files)
				if i%2 == 0 {
					call(t, p.caller(), "put", "b", "1")
				}
			}
		},
		"another host, and back": func(t *testing.T, p *past, c *Client) {
			p.boot(p.copy())
			call(t, p.caller(), "put", "b", "1")
			call(t, c, "get", "b")
			p.boot(p.copy())
			call(t, p.caller(), "put", "b", "2")
		},
		"a new version": func(t *testing.T, p *past, c *Client) {
			p.deploy("p", "v2", 2)
			p.deploy("p", "v1", 3)
		},
		"deleted by its owner and deployed anew": func(t *testing.T, p *past, c *Client) {
			if _, err := p.owned().Delete(t.Context(), p.owner, "p"); err != nil {
				t.Fatal(err)
			}
			p.deploy("p", "v1", 1)
		},
		"deleted twice, with a restart between": func(t *testing.T, p *past, c *Client) {
			for range 2 {
				if _, err := p.owned().Delete(t.Context(), p.owner, "p"); err != nil {
					t.Fatal(err)
				}
				p.boot(p.copy())
				p.deploy("p", "v1", 1)
			}
		},
		"a power loss": func(t *testing.T, p *past, c *Client) {
			p.boot(p.files.Crash(func(int) int { return 0 }))
		},
		"an answer that got lost": func(t *testing.T, p *past, c *Client) {
			c.HTTP.Transport = lossy{p}
			if _, err := c.Call(t.Context(), "put", args("b", "1")); err == nil {
				t.Error("the call succeeded although its reply was dropped")
			}
			c.HTTP.Transport = p
		},
		"functions that fail": func(t *testing.T, p *past, c *Client) {
			refused(t, c, CodeScript, "putThenThrow", "b", "1")
			refused(t, c, CodeStorageFull, "putAndSwallow", "b", "1")
		},
		"a disk that refuses a write": func(t *testing.T, p *past, c *Client) {
			p.files.FailAt(1, false)
			if _, err := c.Call(t.Context(), "put", args("b", "1")); err == nil {
				t.Error("the call succeeded although the disk write failed")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPast(t)
			writer, reader, idle := p.caller(), p.caller(), p.caller()
			call(t, writer, "put", "a", "1")
			call(t, reader, "get", "a")
			call(t, idle, "echo")
			history(t, p, reader)
			for _, c := range []*Client{writer, reader, idle} {
				call(t, c, "get", "a")
				call(t, c, "put", "a", "2")
			}
		})
	}
}

// lossy delivers POST requests, and drops their responses.
type lossy struct{ http.RoundTripper }

func (l lossy) RoundTrip(r *http.Request) (*http.Response, error) {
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
		p := newPast(t)
		c := p.caller()
		call(t, c, "put", "a", "1")
		p.files.FailAt(step, true)
		_, failed := c.Call(t.Context(), "put", args("a", "unconfirmed"))
		p.files.FailAt(0, false)
		unconfirmed := p.copy() // what the process had written
		p.boot(p.files.Crash(func(int) int { return 0 }))
		call(t, c, "echo")
		call(t, c, "put", "b", "1")
		call(t, c, "put", "b", "2")
		seen := p.copy()
		p.boot(unconfirmed)
		p.notices(c, fmt.Sprint("step ", step))
		call(t, p.caller(), "put", "b", "3")
		call(t, p.caller(), "put", "b", "4")
		p.notices(c, fmt.Sprint("written over after step ", step))
		p.boot(seen)
		want(t, call(t, c, "get", "b"), `"2"`)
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
	p := newPast(t)
	c := p.caller()
	for i := range 20 {
		p.files.FailAt(1+i%3, false)
		_, _ = c.Call(t.Context(), "put", args("a", "1"))
		p.files.FailAt(0, false)
		call(t, c, "put", "a", "2")
	}
	if n := p.terms(); n != 0 {
		t.Errorf("one process has made %d terms, want 1", n+1)
	}
}

// A caller that has seen the result of an asynchronous call detects a rollback to before that result.
func TestRollbackOfAnAsynchronousResultIsDetected(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	var before, accepted *persisttest.Files
	var id Invocation
	err := error(nil)
	for !errors.Is(err, ErrPending) { // retry until the snapshot was taken while the call was still pending
		before = p.copy()
		if id, err = c.Start(t.Context(), "put", args("a", "1")); err != nil {
			t.Fatal(err)
		}
		accepted = p.copy()
		_, err = c.Result(t.Context(), id)
	}
	for deadline := time.Now().Add(patience); ; {
		if _, err = c.Result(t.Context(), id); !errors.Is(err, ErrPending) || time.Now().After(deadline) {
			break
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	p.boot(before)
	p.notices(c, "a call that was taken is gone")
	p.boot(accepted)
	if _, err := c.Result(t.Context(), id); !errors.Is(err, ErrOlderState) {
		t.Errorf("Result after a rollback to the pending call: %v, want ErrOlderState", err)
	}
}

// Scheduled runs cause no false report of a rollback, and their writes do not hide a real one.
func TestSchedulesNeitherFakeNorHideARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPast(t)
		p.scheduled("v1", 2, Settings{Schedules: []Schedule{{Every: 10 * time.Minute, Function: "add", Args: []byte(`["n"]`)}}})
		runs := func() {
			time.Sleep(time.Hour + time.Minute)
			synctest.Wait()
		}
		c := p.caller()
		runs()
		call(t, c, "get", "n")
		old := p.copy()
		runs()
		call(t, c, "get", "n")
		p.boot(p.copy())
		runs()
		want(t, call(t, c, "get", "n"), `"`+strings.Repeat("x", 18)+`"`)
		p.boot(old)
		for range 5 {
			runs()
		}
		p.notices(c, "written over by a schedule")
		if err := p.host.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// A store remembers at most MaxTerms terms. It does not refuse callers whose state is from a term that it has dropped.
func TestForgottenTermsRefuseNoCaller(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	call(t, c, "put", "a", "1")
	var seen []history.State
	p.edit("p", func(tx *persist.Tx) error {
		for range history.MaxTerms + 50 {
			s, err := new(history.Terms).Advance(t.Context(), wire.ProjectID(p.project("p")), tx) // another process
			if err != nil {
				return err
			}
			seen = append(seen, s)
		}
		return nil
	})
	if n := p.terms(); n != history.MaxTerms {
		t.Errorf("the store remembers %d terms, want %d", n, history.MaxTerms)
	}
	p.edit("p", func(tx *persist.Tx) error {
		for i, id := range seen {
			if err := history.CheckHas(tx, id); err != nil {
				t.Fatalf("state %d of %d is refused: %v", i, len(seen), err)
			}
		}
		forked := seen[len(seen)-1]
		forked[wire.IDSize]++ // the same life and version in another term
		if err := history.CheckHas(tx, forked); !errors.Is(err, history.ErrPutBack) {
			t.Errorf("state from a fork: %v, want ErrPutBack", err)
		}
		return nil
	})
	call(t, c, "get", "a")
}

// After the owner has transferred a project's history to another host, callers accept that host. A rollback from before the
// transfer is still detected.
func TestMovedHistory(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c, fooled := p.caller(), p.caller()
	call(t, c, "put", "a", "1")
	old := p.copy()
	call(t, fooled, "put", "a", "2")
	p.boot(old)
	call(t, c, "put", "a", "3")
	call(t, c, "put", "a", "4")
	exported, err := p.owned().History(t.Context(), p.owner, "p")
	if err != nil {
		t.Fatal(err)
	}
	p.boot(persisttest.NewFiles())
	p.deploy("p", "v1", 1)
	p.notices(c, "before its owner says so")
	o := p.client("p", "v1")
	for range 2 {
		if err := o.Inherit(t.Context(), p.owner, "p", exported); err != nil {
			t.Fatal(err)
		}
	}
	call(t, c, "put", "a", "5")
	p.notices(fooled, "rolled back before the move")
	if err := o.Inherit(t.Context(), ownerKey(t), "p", exported); !errors.Is(err, ErrProjectNotFound) {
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
	p := newPast(t)
	call(t, p.caller(), "put", "a", "1")
	p.edit("p", func(tx *persist.Tx) error { return tx.Delete([]byte("s/state")) })
	released := p.copy()
	c := p.caller()
	call(t, c, "get", "a")
	call(t, c, "get", "a")
	p.boot(released)
	p.notices(c, "a copy of before")
}

// A call that loses its commit to another host leaves the caller's mark unchanged, so the caller can continue with the winner.
func TestConflicts(t *testing.T) {
	t.Parallel()
	p := newPast(t, withRegisters)
	register := p.cfg.Registers(p.project("p")).(*persisttest.Register)
	c := p.caller()
	call(t, c, "put", "a", "1")
	loser := p.host
	p.cfg.Files = p.copy()
	p.start() // the first Host keeps running
	call(t, p.caller(), "put", "a", "2")

	winner := p.host
	before := marksOf(c)
	p.host = loser
	for range 2 { // the conflict shows first at the register, and then when the store reopens
		refused(t, c, CodeStorageRolledBack, "put", "a", "3")
	}
	was, _ := loser.pool.Marks.Open(wire.ProjectID(p.project("p")), before[0])
	if is, ok := loser.pool.Marks.Open(wire.ProjectID(p.project("p")), marksOf(c)[0]); !ok || is != was || len(marksOf(c)) != 1 {
		t.Errorf("the caller's state is %x, want only the unchanged state %x", is, was)
	}
	p.host = winner
	want(t, call(t, c, "get", "a"), `"2"`)

	// A swap with an unknown outcome is resolved when the store reopens.
	for _, lost := range []func(){func() { register.Refuse = 2 }, func() { register.LoseAnswer = 2 }} {
		lost()
		refused(t, c, CodeStorage, "put", "a", "4")
		call(t, c, "get", "a")
		call(t, c, "put", "a", "5")
		want(t, call(t, c, "get", "a"), `"5"`)
	}
}

// A caller can switch between independent hosts as long as its calls use no kv. Once it has read data on one, it rejects the
// other.
func TestHostsWithoutCommonData(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	one := p.host
	p.cfg.Files = persisttest.NewFiles()
	p.start()
	p.deploy("p", "v1", 1)
	two := p.host
	for _, host := range []*Host{one, two, one} {
		p.host = host
		call(t, c, "echo")
	}
	call(t, c, "get", "a")
	p.host = two
	p.notices(c, "other data")
}
