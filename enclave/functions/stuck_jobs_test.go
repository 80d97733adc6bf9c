package functions

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// fillWithSmallEntries stores the large entry "old", and then small entries until the project is full.
func fillWithSmallEntries(t *testing.T, c *client.Client) {
	t.Helper()
	mustCall(t, c, "put", "old", strings.Repeat("v", 5000))
	for i := 0; ; i++ {
		_, err := c.Call(t.Context(), "put", args(fmt.Sprint("k", i), "v"))
		if refusal, ok := errors.AsType[*client.CallError](err); ok && refusal.Code == client.CodeStorageFull {
			return
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// A schedule still runs in a full project, so that it can delete data.
func TestFullProjectRunsItsSchedule(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, func(c *Config) { c.ProjectBytes = 20_000 })
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: 15 * time.Minute, Function: "delete", Args: args("old")}}})
		synctest.Wait()
		c := w.client("p", "v1")
		fillWithSmallEntries(t, c)
		time.Sleep(3 * time.Hour)
		if mustCall(t, c, "get", "old") != "null" {
			entries, _ := c.OwnerLog(t.Context(), w.owner, "p", 0)
			t.Errorf("the schedule that deletes old data has not run in 3 hours; the owner's log has %d entries", len(entries))
		}
	})
}

// A job whose write does not fit ends with that refusal instead of being retried, so the next job runs.
func TestFullProjectEndsItsJobs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, func(c *Config) { c.ProjectBytes = 20_000 })
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		startAsyncCall(t, c, "wait")
		w.awaitPausedCall()
		time.Sleep(time.Second)
		startAsyncCall(t, c, "delete", "old") // this job frees space
		fillWithSmallEntries(t, c)
		runs, ended := 1, time.After(48*time.Hour)
		w.resumeCall()
		for waiting := true; waiting; {
			select {
			case <-w.runner.paused:
				runs++
				w.resumeCall()
			case <-ended:
				waiting = false
			}
		}
		if runs > 3 || mustCall(t, c, "get", "old") != "null" {
			t.Errorf("in two days, one accepted call has run %d times; the call behind it has deleted the entry: %v, want at most 3 runs and true", runs, mustCall(t, c, "get", "old") == "null")
		}
	})
}

// slowOnceRunner fails one Load with ErrDeadline.
type slowOnceRunner struct {
	Runner
	slow *atomic.Bool
}

func (r slowOnceRunner) Load(ctx context.Context, code []byte) (Program, error) {
	if r.slow.Swap(false) {
		return nil, engine.ErrDeadline
	}
	return r.Runner.Load(ctx, code)
}

// The worker retries a load that timed out, because a project that has only schedules gets no call that would load it.
func TestScheduleOutlivesOneSlowLoad(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]bool{"control": false, "the first load is too slow": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var slow atomic.Bool
				w := newLocalTestHost(t, func(c *Config) { c.Runner = slowOnceRunner{c.Runner, &slow} })
				w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: 5 * time.Minute, Function: "add", Args: args("runs")}}})
				synctest.Wait()
				slow.Store(fault)
				w.restartLocal(t)
				time.Sleep(24*time.Hour + time.Minute)
				if runs := strings.Count(mustCall(t, w.client("p", "v1"), "get", "runs"), "x"); runs < 270 {
					t.Errorf("a schedule for each 5 minutes has run %d times in a day, want at least 270", runs)
				}
			})
		})
	}
}

// A schedule has at most one pending run, so failures cause no burst of runs afterwards.
func TestFailingScheduleDoesNotPileUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var fail atomic.Bool // the cluster refuses the project's key, for example for a quota
		fail.Store(true)
		w := newLocalTestHost(t, func(c *Config) { c.Keys = failingKeys{c.Keys, &fail} })
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "key"}}})
		time.Sleep(time.Hour + time.Second)
		synctest.Wait()
		tries, waiting := w.runner.ran.Load(), w.countKeys("p", records.PrefixJob)
		fail.Store(false)
		time.Sleep(40 * time.Second)
		if burst := w.runner.ran.Load() - tries; burst > 2 || tries > 200 {
			t.Errorf("in an hour, a schedule for each minute was tried %d times, and %d runs wait; afterwards it has run %d times in 40 s, want at most 200 tries and 2 runs", tries, waiting, burst)
		}
	})
}

// The operator lowers the limit far below the project's size, so no result can be stored. Jobs still end, without a result, and
// schedules still run.
func TestJobsEndFarAboveTheLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "delete", Args: args("old")}}})
		c := w.client("p", "v1")
		mustCall(t, c, "put", "old", strings.Repeat("v", 2*records.Reserve))
		id := startAsyncCall(t, c, "wait")
		w.awaitPausedCall()
		w.cfg.ProjectBytes = 20_000
		w.restartLocal(t)
		w.awaitPausedCall()
		w.resumeCall()
		synctest.Wait()
		c = w.client("p", "v1")
		if _, err := c.Result(t.Context(), id); !errors.Is(err, client.ErrNoInvocation) {
			t.Errorf("the result: %v, want ErrNoInvocation", err)
		}
		time.Sleep(time.Hour + time.Minute)
		if mustCall(t, c, "get", "old") != "null" {
			t.Error("the schedule has not run")
		}
	})
}

// The log of a full project keeps only the newest runs, so that the store's reserve stays free for results, moves and rotations.
func TestLogOfAFullProjectStopsGrowing(t *testing.T) {
	t.Parallel()
	for _, function := range []string{"echo", "missing"} {
		synctest.Test(t, func(t *testing.T) {
			const runs = 200
			w := newLocalTestHost(t, func(c *Config) { c.ProjectBytes = 20_000 })
			w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: function}}})
			synctest.Wait()
			c := w.client("p", "v1")
			fillWithSmallEntries(t, c)
			time.Sleep(runs*time.Minute + time.Second)
			entries, err := c.OwnerLog(t.Context(), w.owner, "p", 0)
			if err != nil || len(entries) < 10 || len(entries) > runs/2 || entries[len(entries)-1].Number != runs {
				t.Errorf("%s: %d entries, %v, want 10 to 100 that end with the last run", function, len(entries), err)
			}
		})
	}
}

// The worker backs off while a project's code does not load, and the schedule resumes once it does.
func TestPauseGrowsWhileCodeDoesNotLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "echo"}}})
		synctest.Wait()
		var loads atomic.Int64
		w.cfg.Runner = loadCounter{w.runner, &loads}
		w.runner.fail.Store(true)
		w.restartLocal(t)
		time.Sleep(5 * time.Hour)
		w.runner.fail.Store(false)
		tries := loads.Load()
		time.Sleep(16 * time.Minute)
		if ran := w.runner.ran.Load(); tries < 20 || tries > 30 || ran == 0 {
			t.Errorf("%d loads in five hours, and %d runs afterwards, want 20 to 30 loads and some runs", tries, ran)
		}
	})
}

type loadCounter struct {
	Runner
	loads *atomic.Int64
}

func (r loadCounter) Load(ctx context.Context, code []byte) (Program, error) {
	r.loads.Add(1)
	return r.Runner.Load(ctx, code)
}

// Schedules that differ only in their arguments do not wait for each other.
func TestSchedulesOfOneFunctionAllRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: args("a")}, {Every: time.Hour, Function: "add", Args: args("b")}}})
		time.Sleep(time.Hour + time.Minute)
		if c := w.client("p", "v1"); mustCall(t, c, "get", "a")+mustCall(t, c, "get", "b") != `"x""x"` {
			t.Error("a schedule has not run")
		}
		w.deployWithSettings("v1", 2, client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "echo"}}})
		synctest.Wait()
		if n := w.countKeys("p", records.PrefixRan); n != 1 {
			t.Errorf("the store tracks %d schedules, want only the deployed one", n)
		}
	})
}

// A retry that was planned while the clock was weeks ahead does not block the schedule after the clock is corrected.
func TestRunOfAWrongClockStopsNoSchedule(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		var fail atomic.Bool
		w := newLocalTestHost(t, func(c *Config) {
			c.Keys, c.Clock = failingKeys{c.Keys, &fail}, func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "key"}}})
		synctest.Wait()
		fail.Store(true)
		ahead.Store(int64(1000 * time.Hour))
		time.Sleep(2*time.Minute + time.Second)
		ahead.Store(0)
		fail.Store(false)
		tries := w.runner.ran.Load()
		time.Sleep(2*time.Hour + 2*time.Minute)
		if runs := w.runner.ran.Load() - tries; tries == 0 || runs != 2 {
			t.Errorf("%d tries with the wrong clock, and %d runs in two hours afterwards, want some tries and 2 runs", tries, runs)
		}
	})
}

// A job crashes its host each time it runs. The job behind it still runs soon, and the crashing job is abandoned after six
// attempts.
func TestJobThatEndsItsHostIsGivenUp(t *testing.T) {
	t.Parallel()
	for _, shared := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var w *testHost
			var crash func()
			if shared {
				s := newSite(t, 1)
				w, crash = s.testHost, func() { s.killHost(len(s.hosts) - 1); w = s.addHost() }
			} else {
				w = newLocalTestHost(t)
				crash = func() {
					w.cfg.Files = w.cfg.Files.(*persisttest.Files).Crash(func(int) int { return 0 })
					w.restartLocal(t)
				}
			}
			w.deploy("p", "v1", 1)
			deadly := startAsyncCall(t, w.client("p", "v1"), "wait")
			time.Sleep(time.Second)
			startAsyncCall(t, w.client("p", "v1"), "add", "n")
			runs := 0
			for ended, waiting := time.After(time.Hour), true; waiting && runs < 20; {
				select {
				case <-w.runner.paused:
					if runs++; runs == 4 && mustCall(t, w.client("p", "v1"), "get", "n") != `"x"` {
						t.Error("the second job has not run after three crashes of the first")
					}
					crash()
				case <-ended:
					waiting = false
				}
			}
			_, err := w.client("p", "v1").Result(t.Context(), deadly)
			if refusal, ok := errors.AsType[*client.CallError](err); runs != 6 || !ok || refusal.Code != client.CodeInternal {
				t.Errorf("with a table: %t; %d runs, and the result: %v, want 6 runs and CodeInternal", shared, runs, err)
			}
		})
	}
}

// failingEntries fails to write one catalog entry while fail is set.
type failingEntries struct {
	persist.Files
	entry string
	fail  *atomic.Bool
}

func (f failingEntries) Create(name string) (persist.File, error) {
	if f.fail.Load() && strings.HasPrefix(name, f.entry) {
		return nil, persisttest.ErrInjected
	}
	return f.Files.Create(name)
}

// The host retries a failed write of the catalog entry, because after a restart it finds the schedule only there.
func TestScheduleOutlivesAFailedEntry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var fail atomic.Bool
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		w.cfg.Files = failingEntries{w.cfg.Files, entryName(w.projectID("p")), &fail}
		w.restartLocal(t)
		fail.Store(true)
		hourly := client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "echo"}}}
		if _, err := w.client("p", "v1").DeployWith(t.Context(), w.owner, "p", []byte("v1"), 2, hourly); client.OutcomeOf(err) != client.OutcomeUnknown {
			t.Errorf("deploy with a failing catalog entry: %v, want an unknown outcome", err)
		}
		time.Sleep(10 * time.Minute)
		fail.Store(false)
		time.Sleep(time.Minute)
		w.restartLocal(t)
		time.Sleep(3 * time.Hour)
		if runs := w.runner.ran.Load(); runs != 3 {
			t.Errorf("%d runs in three hours, want 3", runs)
		}
	})
}
