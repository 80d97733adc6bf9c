package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// newCommit returns a commit whose head is the text "who/version". It has one page of the given size, or none if size is 0.
func newCommit(version uint64, who string, size int) *persist.Commit {
	c := &persist.Commit{Head: persist.Head{Version: version, Sealed: fmt.Appendf(nil, "%s/%d", who, version)}}
	if size > 0 {
		c.Pages = []persist.Page{{ID: newID(), Data: make([]byte, size)}}
	}
	return c
}

func newID() (id persist.PageID) {
	for i := range id {
		id[i] = byte(rand.Uint32())
	}
	return id
}

// wantHead checks the text of a store's head. Version 0 means the newest, and an empty text means that there is no such head.
func wantHead(t *testing.T, table *Table, store string, version uint64, sealed string) {
	t.Helper()
	head, err := table.Head(t.Context(), store, version)
	if err != nil || string(head.Sealed) != sealed {
		t.Fatalf("head %d: version %d, %q, %v; want %q", version, head.Version, head.Sealed, err, sealed)
	}
}

// awaitLoss waits until the proxy has dropped a message. It fails the test if the commit ends first.
func awaitLoss(t *testing.T, lost <-chan struct{}, done <-chan error) {
	t.Helper()
	select {
	case <-lost:
	case err := <-done:
		t.Fatalf("the commit ended before anything was lost: %v", err)
	}
}

func mustCommit(t *testing.T, table *Table, store string, c *persist.Commit) {
	t.Helper()
	if err := table.Commit(t.Context(), store, c); err != nil {
		t.Fatalf("version %d: %v", c.Head.Version, err)
	}
}

// TestFaults runs one server and has it fail in many ways.
func TestFaults(t *testing.T) {
	testtier.Long(t)
	server := postgrestest.Shared(t)
	for _, f := range []struct {
		name string
		run  func(*testing.T, *postgrestest.Server, string)
	}{
		{"lost answers", testLostAnswers},
		{"overtaken while the answer is lost", testOvertakenWhileLost},
		{"late answers", testLateAnswers},
		{"losers send no pages", testLosersSendNoPages},
		{"restart", testRestart},
		{"read-only, standby", testReadOnly},
		{"no connection left", testNoConnectionLeft},
		{"crashes", testCrashes},
	} {
		t.Run(f.name, func(t *testing.T) { f.run(t, server, server.Schema(t)) })
	}
}

// openWithShortTimeout opens a Table whose calls time out after 300 ms.
func openWithShortTimeout(t *testing.T, c Config) *Table {
	t.Helper()
	table := openTable(t, c)
	table.timeout = 300 * time.Millisecond
	return table
}

// testLostAnswers drops a commit's request, and then a commit's response. Commit must report the true outcome of both.
func testLostAnswers(t *testing.T, server *postgrestest.Server, schema string) {
	proxy := postgrestest.NewProxy(t, server)
	table, other := openTable(t, Config{Schema: schema, URL: proxy.URL()}), openTable(t, Config{Schema: schema, URL: server.URL()})
	mustCommit(t, table, "s", newCommit(1, "me", 10))

	proxy.LoseRequest()
	mustCommit(t, table, "s", newCommit(2, "me", 10))
	wantHead(t, other, "s", 0, "me/2")

	proxy.LoseAnswer()
	mustCommit(t, table, "s", newCommit(3, "me", 10))
	wantHead(t, other, "s", 0, "me/3")

	// The caller cancels before Commit can check the outcome. The error is ErrUnknown, and the head later shows the commit.
	lost := proxy.LoseAnswer()
	proxy.Refuse(true)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- table.Commit(ctx, "s", newCommit(4, "me", 10)) }()
	awaitLoss(t, lost, done)
	cancel()
	if err := <-done; !errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) || errors.Is(err, persist.ErrConflict) {
		t.Fatalf("a commit whose outcome cannot be checked: got %v, want ErrUnknown", err)
	}
	wantHead(t, other, "s", 0, "me/4")
	// An error that is not ErrUnknown means that nothing changed.
	proxy.Refuse(false)
	short := openWithShortTimeout(t, Config{Schema: schema, URL: proxy.URL()})
	proxy.Refuse(true)
	proxy.Cut()
	err := short.Commit(t.Context(), "s", newCommit(5, "me", 10))
	if !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrUnknown) {
		t.Fatalf("a server that takes no connections: got %v, want ErrUnavailable", err)
	}
	proxy.Refuse(false)
	wantHead(t, table, "s", 0, "me/4")
}

// testOvertakenWhileLost drops a commit's request or response, and lets another host commit before the first can check the
// outcome.
func testOvertakenWhileLost(t *testing.T, server *postgrestest.Server, schema string) {
	proxy := postgrestest.NewProxy(t, server)
	table, other := openTable(t, Config{Schema: schema, URL: proxy.URL()}), openTable(t, Config{Schema: schema, URL: server.URL()})
	// during commits version 1 of a store through the proxy. Once the message is lost, the other host commits the given version. It returns
	// the first host's result.
	during := func(store string, lost <-chan struct{}, version uint64, along ...persist.StoreCommit) error {
		t.Helper()
		proxy.Refuse(true)
		defer proxy.Refuse(false)
		done := make(chan error)
		go func() {
			done <- table.CommitAll(t.Context(), append(along, persist.StoreCommit{Store: store, Commit: newCommit(1, "me", 10)}))
		}()
		awaitLoss(t, lost, done)
		mustCommit(t, other, store, newCommit(version, "other", 10))
		proxy.Refuse(false)
		return <-done
	}
	wantHead(t, table, "s", 0, "") // it is connected
	if err := during("answer", proxy.LoseAnswer(), 2); err != nil {
		t.Errorf("version 1 is written, and its writer was told %v", err)
	}
	wantHead(t, other, "answer", 1, "me/1")
	if err := during("request", proxy.LoseRequest(), 1); !errors.Is(err, persist.ErrConflict) {
		t.Errorf("a commit that lost version 1 to another host = %v, want ErrConflict", err)
	}
	wantHead(t, other, "request", 1, "other/1")
	// The same cases, with a second store in the commit.
	along := func(n uint64) persist.StoreCommit {
		return persist.StoreCommit{Store: "common", Commit: newCommit(n, "me", 10)}
	}
	if err := during("answer-2", proxy.LoseAnswer(), 2, along(1)); err != nil {
		t.Errorf("two stores are written, and their writer was told %v", err)
	}
	err := during("request-2", proxy.LoseRequest(), 1, along(2))
	if refused, ok := errors.AsType[*persist.Refused](err); !ok || !slices.Equal(refused.Stores, []string{"request-2"}) {
		t.Errorf("a commit that lost one of two stores to another host = %v, want Refused for that store", err)
	}
	wantHead(t, other, "common", 0, "me/1")
	mustCommit(t, other, "common", newCommit(2, "other", 10))
}

// testLateAnswers delays the server's responses beyond the timeout of a call.
func testLateAnswers(t *testing.T, server *postgrestest.Server, schema string) {
	proxy := postgrestest.NewProxy(t, server)
	table, patient := openWithShortTimeout(t, Config{Schema: schema, URL: proxy.URL()}), openTable(t, Config{Schema: schema, URL: proxy.URL()})
	mustCommit(t, patient, "s", newCommit(1, "me", 10))
	proxy.Hold()
	if head, err := table.Head(t.Context(), "s", 0); !errors.Is(err, ErrUnavailable) || head.Version != 0 {
		t.Errorf("Head: got %v, %v, want ErrUnavailable", head, err)
	}
	if _, err := table.Pages(t.Context(), "s", []persist.PageID{{1}}); !errors.Is(err, ErrUnavailable) {
		t.Errorf("Pages: got %v, want ErrUnavailable", err)
	}
	if err := table.Commit(t.Context(), "s", newCommit(2, "me", 10)); !errors.Is(err, ErrUnavailable) {
		t.Errorf("Commit: got %v, want ErrUnavailable", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := table.Head(ctx, "s", 0); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Head with a limit of the caller's: got %v", err)
	}
	proxy.Release()
	wantHead(t, patient, "s", 0, "me/1")
	mustCommit(t, patient, "s", newCommit(2, "me", 10))
}

// testLosersSendNoPages checks that a commit with a conflict does not send its pages.
func testLosersSendNoPages(t *testing.T, server *postgrestest.Server, schema string) {
	proxy := postgrestest.NewProxy(t, server)
	table := openTable(t, Config{Schema: schema, URL: proxy.URL()})
	mustCommit(t, table, "s", newCommit(1, "me", 10))
	before := proxy.Received()
	if err := table.Commit(t.Context(), "s", newCommit(1, "late", persist.MaxPage)); !errors.Is(err, persist.ErrConflict) {
		t.Fatalf("got %v, want ErrConflict", err)
	}
	if sent := proxy.Received() - before; sent == 0 || sent > 8<<10 {
		t.Errorf("a commit that lost sent %d bytes", sent)
	}
	before = proxy.Received()
	mustCommit(t, table, "s", newCommit(2, "me", persist.MaxPage))
	if sent := proxy.Received() - before; sent < persist.MaxPage {
		t.Errorf("a commit that won sent %d bytes: this measures nothing", sent)
	}
}

// testCrashes kills the server again and again while several hosts commit. What was acknowledged stays, and no read is older
// than what was acknowledged before it.
func testCrashes(t *testing.T, server *postgrestest.Server, schema string) {
	const hosts, crashes, between = 4, 3, 40
	var newest atomic.Uint64 // acknowledged
	var mu sync.Mutex
	owners, unknown := map[uint64]string{}, 0
	progress, done := make(chan struct{}, 1), make(chan struct{})
	var all sync.WaitGroup
	for h := range hosts {
		table, who := openTable(t, Config{Schema: schema, URL: server.URL()}), fmt.Sprint("host", h)
		all.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				known := newest.Load()
				head, err := table.Head(t.Context(), "s", 0)
				if err != nil || head.Version < known {
					t.Errorf("the newest version is %d, %v; %d was acknowledged before", head.Version, err, known)
					return
				}
				next := head.Version + 1
				err = table.Commit(t.Context(), "s", newCommit(next, who, 3000))
				mu.Lock()
				switch {
				case err == nil && owners[next] != "":
					t.Errorf("version %d was acknowledged to %s and %s", next, owners[next], who)
				case err == nil:
					owners[next] = who
					newest.Store(max(newest.Load(), next))
				case errors.Is(err, ErrUnknown):
					unknown++
				case !errors.Is(err, persist.ErrConflict):
					t.Errorf("version %d: %v", next, err)
				}
				mu.Unlock()
				select {
				case progress <- struct{}{}:
				default:
				}
			}
		})
	}
	for range crashes {
		for target := newest.Load() + between; newest.Load() < target && !t.Failed(); {
			<-progress
		}
		server.Crash(t)
		server.Run(t)
	}
	close(done)
	all.Wait()
	table := openTable(t, Config{Schema: schema, URL: server.URL()})
	for version, who := range owners {
		wantHead(t, table, "s", version, fmt.Sprintf("%s/%d", who, version))
	}
	if len(owners) < crashes*between {
		t.Errorf("%d versions were acknowledged, want %d at least", len(owners), crashes*between)
	}
	t.Logf("%d versions through %d crashes, %d with an unknown outcome", len(owners), crashes, unknown)
}

// testRestart stops the server for a while. Calls wait for it.
func testRestart(t *testing.T, server *postgrestest.Server, schema string) {
	table := openTable(t, Config{Schema: schema, URL: server.URL()})
	mustCommit(t, table, "s", newCommit(1, "me", 10))
	server.Stop(t)
	done := make(chan error, 2)
	go func() { done <- table.Commit(t.Context(), "s", newCommit(2, "me", 10)) }()
	go func() {
		_, err := table.Head(t.Context(), "s", 0)
		done <- err
	}()
	server.Run(t)
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	wantHead(t, table, "s", 0, "me/2")
}

// testReadOnly makes the database refuse changes, and then turns the server into a standby, which may not know the newest version.
func testReadOnly(t *testing.T, server *postgrestest.Server, schema string) {
	table := openTable(t, Config{Schema: schema, URL: server.URL()})
	mustCommit(t, table, "s", newCommit(1, "me", 10))
	server.ReadOnly(t, true)
	if err := table.Commit(t.Context(), "s", newCommit(2, "me", 10)); !errors.Is(err, ErrReadOnly) || errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want ErrReadOnly", err)
	}
	if err := table.Remove(t.Context(), "none"); !errors.Is(err, ErrReadOnly) { // apps use this call to probe whether they can write
		t.Errorf("removing no store: got %v, want ErrReadOnly", err)
	}
	wantHead(t, table, "s", 0, "me/1")
	server.ReadOnly(t, false)
	mustCommit(t, table, "s", newCommit(2, "me", 10))

	server.Standby(t)
	if head, err := table.Head(t.Context(), "s", 0); !errors.Is(err, ErrReadOnly) {
		t.Errorf("a standby says that %d is the newest version, %v; want ErrReadOnly", head.Version, err)
	}
	if _, err := table.Pages(t.Context(), "s", []persist.PageID{{1}}); !errors.Is(err, ErrReadOnly) {
		t.Errorf("a standby says that a page is not there, %v; want ErrReadOnly", err)
	}
	if err := table.Commit(t.Context(), "s", newCommit(3, "me", 10)); !errors.Is(err, ErrReadOnly) {
		t.Errorf("got %v, want ErrReadOnly", err)
	}
	if _, err := Open(t.Context(), Config{Schema: schema, URL: server.URL()}); !errors.Is(err, ErrReadOnly) {
		t.Errorf("Open: got %v, want ErrReadOnly", err)
	}
	server.Exec(t, "select pg_promote()")
	wantHead(t, table, "s", 0, "me/2")
	mustCommit(t, table, "s", newCommit(3, "me", 10))
}

// testNoConnectionLeft sets the role's connection limit to 0. A call that times out gets ErrUnavailable, and one that can wait succeeds once
// the limit is lifted.
func testNoConnectionLeft(t *testing.T, server *postgrestest.Server, schema string) {
	table := openWithShortTimeout(t, Config{Schema: schema, URL: server.URL()})
	patient := openTable(t, Config{Schema: schema, URL: server.URL()})
	mustCommit(t, patient, "s", newCommit(1, "me", 10))
	server.LimitConnections(t, 0)
	server.Disconnect(t)
	err := table.Commit(t.Context(), "s", newCommit(2, "me", 10))
	if !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	done := make(chan error)
	go func() { done <- patient.Commit(t.Context(), "s", newCommit(2, "me", 10)) }()
	server.LimitConnections(t, -1)
	if err := <-done; err != nil {
		t.Errorf("a call that had time to wait: %v", err)
	}
	wantHead(t, patient, "s", 0, "me/2")
}

// TestFewConnections has many callers share one connection.
func TestFewConnections(t *testing.T) {
	testtier.Long(t)
	url, schema := postgrestest.Schema(t)
	p := poolConfig(t, url)
	p.MaxConns = 1
	table := openTable(t, Config{Pool: p, Schema: schema})
	var all sync.WaitGroup
	for i := range 30 {
		all.Go(func() {
			store := fmt.Sprint("s", i)
			for n := range uint64(3) {
				if err := table.Commit(t.Context(), store, newCommit(n+1, "me", 10)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
}

// TestFullDisk fills the disk. The commit that does not fit changes nothing, and the next one succeeds once space is freed.
func TestFullDisk(t *testing.T) {
	testtier.Long(t)
	server := postgrestest.Start(t, "autovacuum=off") // only the test writes to the disk
	table := openTable(t, Config{Schema: server.Schema(t), URL: server.Small(t, 32)})
	server.ExecIn(t, "small", "create table ballast as select repeat('x', 1000) from generate_series(1, 5000)")
	var last uint64
	var pages []persist.Page
	for {
		c := newCommit(last+1, "me", persist.MaxPage)
		err := table.Commit(t.Context(), "s", c)
		if err != nil {
			if !errors.Is(err, ErrFull) || errors.Is(err, ErrUnknown) || last == 0 {
				t.Fatalf("version %d: got %v, want ErrFull", last+1, err)
			}
			break
		}
		last, pages = last+1, append(pages, c.Pages...)
	}
	wantHead(t, table, "s", 0, fmt.Sprint("me/", last))
	got, err := table.Pages(t.Context(), "s", pageIDs(pages))
	if err != nil {
		t.Fatal(err)
	}
	for i := range got {
		if len(got[i]) != persist.MaxPage {
			t.Fatalf("page %d of %d is gone", i, len(got))
		}
	}
	wasFull := table.RecentlyFull()
	server.ExecIn(t, "small", "drop table ballast")
	mustCommit(t, table, "s", newCommit(last+1, "me", persist.MaxPage))
	if !wasFull || table.RecentlyFull() {
		t.Errorf("RecentlyFull is %t on the full disk, and %t after a commit", wasFull, table.RecentlyFull())
	}
}

// TestFailover crashes the primary while hosts commit, and promotes its standby. Every commit must succeed, and none may be lost.
func TestFailover(t *testing.T) {
	testtier.Long(t)
	primary := postgrestest.Start(t)
	standby := primary.Follow(t)
	const hosts, each = 3, 30
	half := make(chan struct{}, hosts)
	var all sync.WaitGroup
	for h := range hosts {
		table, store := openTable(t, Config{URL: postgrestest.Both(standby, primary)}), fmt.Sprint("s", h)
		all.Go(func() {
			for n := range uint64(each) {
				if n == each/2 {
					half <- struct{}{}
				}
				if err := table.Commit(t.Context(), store, newCommit(n+1, "me", 100)); err != nil {
					t.Errorf("%s, version %d: %v", store, n+1, err)
					return
				}
			}
		})
	}
	for range hosts {
		<-half
	}
	primary.Crash(t)
	standby.Exec(t, "select pg_promote()")
	all.Wait()
	table := openTable(t, Config{URL: postgrestest.Both(primary, standby)})
	for h := range hosts {
		for n := range uint64(each) {
			wantHead(t, table, fmt.Sprint("s", h), n+1, fmt.Sprint("me/", n+1))
		}
	}
}
