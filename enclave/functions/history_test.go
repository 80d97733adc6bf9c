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

// past is a world whose host keeps copies of its disk. Callers reach whatever runtime it has started last.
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

// notices makes calls that read, write, do neither, or come back later: all of them are refused before anything runs.
func (p *past) notices(c *Client, what string) {
	p.t.Helper()
	ran := p.runner.ran.Load()
	for _, function := range []string{"get", "put", "echo"} {
		if e := refused(p.t, c, CodeOlderState, function, "a", "b"); !errors.Is(e, ErrOlderState) {
			p.t.Errorf("%s: %v", what, e)
		}
	}
	if _, err := c.Start(p.t.Context(), "get", args("a")); !errors.Is(err, ErrOlderState) {
		p.t.Errorf("%s: a call that is not waited for: %v", what, err)
	}
	if _, err := c.Result(p.t.Context(), Invocation(wire.NewInvocation())); !errors.Is(err, ErrOlderState) {
		p.t.Errorf("%s: a result: %v", what, err)
	}
	if n := p.runner.ran.Load() - ran; n != 0 {
		p.t.Errorf("%s: %d functions ran", what, n)
	}
}

// TestHostPutsBackOldData performs the attack on a host without freshness registers.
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
	for range 5 {                               // as if nothing had happened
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

	p.boot(forked)
	c.AcceptOlderStateUnsafe()
	want(t, call(t, c, "get", "a"), `"forked"`)
	p.boot(newest)
	want(t, call(t, reader, "get", "a"), `"newer"`)
	p.notices(c, "who has taken the older data")
}

// TestHostDeletesData: the owner has not, so the first deployment again does not begin anew.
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

// TestCopyOfADeletedProject: what its owner has deleted on one host says nothing about what has become of a copy since.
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

// TestHostPutsBackOldDataOfARunningHost: the runtime itself has seen newer data, whoever asks.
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
			t.Fatal("the project is in use")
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
		t.Errorf("%d terms have ended, and one process had the project", terms)
	}
}

// terms returns how many the store remembers.
func (p *past) terms() int { return p.countKeys("p", "s/reign/") }

// TestHistoriesWithoutARollback are those that must alarm nobody.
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
				t.Error("the answer came")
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
				t.Error("a write that failed is none")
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

// lossy delivers what is posted and loses the answers.
type lossy struct{ http.RoundTripper }

func (l lossy) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.RoundTripper.RoundTrip(r)
	if err == nil && r.Method == http.MethodPost {
		resp.Body.Close()
		return nil, errors.New("lost")
	}
	return resp, err
}

// TestFailedCommits: what was written and never confirmed may be there after a restart or not. Neither alarms anybody, and the
// host cannot bring it back later in place of what callers have seen since.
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
				t.Error("nothing has failed")
			}
			return
		}
	}
}

// TestDiskFaultsDoNotEraseHistory: a host whose disk fails again and again does not make a store forget its history.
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
		t.Errorf("one process has made %d terms", n+1)
	}
}

// TestRollbackOfAnAsynchronousResultIsDetected: who has seen the result of a call notices when it is taken back.
func TestRollbackOfAnAsynchronousResultIsDetected(t *testing.T) {
	t.Parallel()
	p := newPast(t)
	c := p.caller()
	var before, accepted *persisttest.Files
	var id Invocation
	err := error(nil)
	for !errors.Is(err, ErrPending) { // until the copy is of a moment before the call was made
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
		t.Errorf("the call runs again: %v", err)
	}
}

// TestSchedulesNeitherFakeNorHideARollback: what runs by itself alarms nobody, and does not hide that it ran on old data.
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

// TestForgottenTermsRefuseNoCaller: a store remembers a bounded number, and refuses nobody for those that it has forgotten.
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
			t.Errorf("a state of another history is taken: %v", err)
		}
		return nil
	})
	call(t, c, "get", "a")
}

// TestMovedHistory: data that its owner has moved to another function host alarms nobody, and a rollback before that does.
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
		t.Errorf("a stranger: %v", err)
	}
	for _, bad := range [][]byte{nil, {1}, make([]byte, 2*history.MaxTerms*len(history.State{}))} {
		if err := o.Inherit(t.Context(), p.owner, "p", bad); err == nil {
			t.Errorf("a history of %d bytes is taken", len(bad))
		}
	}
}

// TestStoresFromBeforeHistories: such a store begins its history with the first call, also if nobody changes anything.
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

// TestConflicts: a call that loses its commit to another host has made no state, and its caller goes on with the one that won.
func TestConflicts(t *testing.T) {
	t.Parallel()
	p := newPast(t, withRegisters)
	register := p.cfg.Registers(p.project("p")).(*persisttest.Register)
	c := p.caller()
	call(t, c, "put", "a", "1")
	loser := p.host
	p.cfg.Files = p.copy()
	p.start() // beside the first
	call(t, p.caller(), "put", "a", "2")

	winner := p.host
	before := marksOf(c)
	p.host = loser
	for range 2 { // first the register says so, then the store that is opened again
		refused(t, c, CodeStorageRolledBack, "put", "a", "3")
	}
	was, _ := loser.pool.Marks.Open(wire.ProjectID(p.project("p")), before[0])
	if is, ok := loser.pool.Marks.Open(wire.ProjectID(p.project("p")), marksOf(c)[0]); !ok || is != was || len(marksOf(c)) != 1 {
		t.Errorf("the caller knows %x, and knew %x", is, was)
	}
	p.host = winner
	want(t, call(t, c, "get", "a"), `"2"`)

	// An outcome that nobody knows is decided when the store is opened again.
	for _, lost := range []func(){func() { register.Refuse = 2 }, func() { register.LoseAnswer = 2 }} {
		lost()
		refused(t, c, CodeStorage, "put", "a", "4")
		call(t, c, "get", "a")
		call(t, c, "put", "a", "5")
		want(t, call(t, c, "get", "a"), `"5"`)
	}
}

// TestHostsWithoutCommonData: functions that keep nothing run on several hosts, and callers go from one to the other.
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
