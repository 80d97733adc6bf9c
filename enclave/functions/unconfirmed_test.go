package functions

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// script is a project function that a test writes in Go. Its result is also its only log line.
type script func(ctx context.Context, h engine.Host) (string, error)

// scriptRunner runs scripts by their names.
type scriptRunner struct {
	*ledgerRunner
	scripts map[string]script
}

func (r scriptRunner) Load(context.Context, []byte) (Program, error) { return r, nil }

func (r scriptRunner) Call(ctx context.Context, function string, _ []byte, h engine.Host) (res engine.Result, err error) {
	text, err := r.scripts[function](ctx, h)
	res.Logs = []engine.LogLine{{Level: "log", Text: text}}
	res.Value, _ = json.Marshal(text)
	return res, err
}

// stallingTable can make one commit of a project take a second.
type stallingTable struct {
	*persisttest.Table
	next atomic.Pointer[error] // the result of that commit
}

func (s *stallingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return s.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

func (s *stallingTable) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	if slices.ContainsFunc(all, func(c persist.StoreCommit) bool { return strings.HasPrefix(c.Store, "project-") }) {
		if result := s.next.Swap(nil); result != nil {
			time.Sleep(time.Second)
			if *result != nil {
				return *result
			}
		}
	}
	return s.Table.CommitAll(ctx, all)
}

// callDuringCommit calls the script "second" while the commit of "first" is under way. That commit ends with the given result.
// An optional script "before" prepares the data.
func callDuringCommit(t *testing.T, result error, limits func(*Config), scripts map[string]script) (client.Result, error) {
	table := &stallingTable{Table: new(persisttest.Table)}
	s := newSite(t, 1, limits, func(c *Config) { c.Table, c.Runner = table, scriptRunner{scripts: scripts} })
	c := s.deployNext("p", "v1", client.Settings{})
	if scripts["before"] != nil {
		mustCall(t, c, "before")
	}
	table.next.Store(&result)
	var first sync.WaitGroup
	defer first.Wait()
	first.Go(func() {
		if _, err := s.client("p", "v1").Call(t.Context(), "first", args()); (err == nil) != (result == nil) {
			t.Errorf("the first call returned %v, although its commit ended with %v", err, result)
		}
	})
	time.Sleep(100 * time.Millisecond)
	return c.Call(t.Context(), "second", args())
}

func newPutScript(key string, size int) script {
	return func(ctx context.Context, h engine.Host) (string, error) {
		return "", h.KVPut(ctx, key, make([]byte, size))
	}
}

// The second call's write exceeds the quota only together with the first call's, whose commit then fails. The second call must succeed.
func TestFailedCommitUsesUpNoQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := callDuringCommit(t, errNoAnswer, func(c *Config) { c.TableBytes = 200 << 10 }, map[string]script{
			"first": newPutScript("a", 100<<10), "second": newPutScript("b", 60<<10),
		})
		if err != nil {
			t.Errorf("refused for data that was never stored: %v", err)
		}
	})
}

// The second call's write fits only on top of the first call's, whose commit then fails. When the host replays the second call's
// operations, the store is full before it compares the read. The reply must still not reveal the value that was never stored.
func TestFullStoreShowsNoFailedCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := callDuringCommit(t, errNoAnswer, func(c *Config) { c.ProjectBytes = 1 << 20 }, map[string]script{
			"before": newPutScript("a", 600<<10),
			"first": func(ctx context.Context, h engine.Host) (string, error) {
				return "", h.KVPut(ctx, "a", []byte("never stored"))
			},
			"second": func(ctx context.Context, h engine.Host) (string, error) {
				if _, err := newPutScript("b", 600<<10)(ctx, h); err != nil {
					return "no room", err
				}
				a, _, err := h.KVGet(ctx, "a")
				return string(a), errors.Join(err, h.(reacher).Reach(ctx))
			},
		})
		if refusal, ok := errors.AsType[*client.CallError](err); !ok || refusal.Code != client.CodeStorageFull || len(refusal.Logs) != 1 || refusal.Logs[0].Text != "no room" {
			t.Errorf(`the caller gets %#v, want CodeStorageFull with only the log line "no room"`, err)
		}
	})
}

// noCodeKeys is a cluster that gives all keys but those of code.
type noCodeKeys struct{ KeySource }

func (k noCodeKeys) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	if strings.Contains(name, "code") {
		return secret.Key{}, errNoAnswer
	}
	return k.KeySource.Key(ctx, name, purpose)
}

// The second call fails only because it read an entry whose commit then fails. It must be rerun, instead of reporting that error.
func TestMissingKeyShowsNoFailedCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := callDuringCommit(t, errNoAnswer, func(c *Config) { c.Keys = noCodeKeys{c.Keys} }, map[string]script{
			"first": newPutScript("a", 1),
			"second": func(ctx context.Context, h engine.Host) (string, error) {
				_, there, err := h.KVGet(ctx, "a")
				if there {
					_, err = h.(engine.CodeKeeper).CodeKey(ctx)
				}
				return "", err
			},
		})
		if err != nil {
			t.Errorf("refused for data that was never stored: %v", err)
		}
	})
}

// An entry expires before its commit is confirmed. A call that reads the unconfirmed state must not see it.
func TestEntryExpiresDuringItsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		res, err := callDuringCommit(t, nil, func(*Config) {}, map[string]script{
			"first": func(ctx context.Context, h engine.Host) (string, error) {
				return "", h.(engine.Expirer).KVPutUntil(ctx, "a", []byte("expired"), h.Now().Add(time.Millisecond))
			},
			"second": func(ctx context.Context, h engine.Host) (string, error) {
				a, _, err := h.KVGet(ctx, "a")
				return string(a), err
			},
		})
		if err != nil || string(res.Value) != `""` {
			t.Errorf("the call reads %s, %v, want an empty value because the entry has expired", res.Value, err)
		}
	})
}

// A function that has so far only read and fetched runs without the write lock. Once it writes before a fetch it must take the
// lock, or two concurrent calls would both pay.
func TestFirstWriteBeforeFetchTakesTheWriteLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var open atomic.Bool
		var payments atomic.Int64
		pay := func(ctx context.Context, h engine.Host) (string, error) {
			_, paid, err := h.KVGet(ctx, "paid")
			pays := open.Load() && !paid
			if pays {
				err = errors.Join(err, h.KVPut(ctx, "paid", nil))
			}
			if err = errors.Join(err, h.(reacher).Reach(ctx)); err == nil && pays {
				payments.Add(1)
			}
			time.Sleep(time.Second) // the other server answers
			return "", err
		}
		w := newLocalTestHost(t, func(c *Config) { c.Runner = scriptRunner{scripts: map[string]script{"pay": pay}} })
		w.deploy("p", "v1", 1)
		mustCall(t, w.client("p", "v1"), "pay")
		open.Store(true)
		var calls sync.WaitGroup
		for range 2 {
			calls.Go(func() {
				if _, err := w.client("p", "v1").Call(t.Context(), "pay", args()); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
		if payments.Load() != 1 {
			t.Errorf("two concurrent calls made %d payments, want 1", payments.Load())
		}
	})
}

// A job writes its result, so it needs the write lock even if its function only reads and fetches.
func TestReadingJobFetchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mails atomic.Int64
		mail := func(ctx context.Context, h engine.Host) (string, error) {
			_, _, err := h.KVGet(ctx, "a")
			if err = errors.Join(err, h.(reacher).Reach(ctx)); err == nil {
				mails.Add(1)
			}
			time.Sleep(time.Second) // the other server answers
			return "", err
		}
		w := newLocalTestHost(t, func(c *Config) {
			c.Runner = scriptRunner{scripts: map[string]script{"mail": mail, "put": newPutScript("a", 1)}}
		})
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		mustCall(t, c, "mail")
		mails.Store(0)
		must(c.Start(t.Context(), "mail", args()))
		synctest.Wait()
		mustCall(t, c, "put")
		time.Sleep(time.Minute)
		if mails.Load() != 1 {
			t.Errorf("the job has fetched %d times, want 1", mails.Load())
		}
	})
}
