package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// ownerClient returns a client for the owner's orders.
func (w *testHost) ownerClient() *client.Client { return w.client("p", "v1") }

func (w *testHost) listProjects(owner ed25519.PrivateKey) string {
	w.t.Helper()
	list, err := w.ownerClient().Projects(w.t.Context(), owner)
	if err != nil || list.Unread != 0 {
		w.t.Fatalf("listing: %+v, %v, want no unread projects", list, err)
	}
	var names []string
	for _, p := range list.Projects {
		if p.ID != w.projectID(p.Name).String() || p.Deployed == nil || p.DiskBytes == 0 {
			w.t.Errorf("listed project = %+v, want its id, a deployment time and a size", p)
		}
		names = append(names, p.Name+" "+p.CodeHash[:4])
	}
	return strings.Join(names, ", ")
}

func TestListAndDelete(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("b", "v1", 1)
	w.deploy("a", "v1", 1)
	w.deploy("a", "v2", 2)
	h1, h2 := client.HashCode([]byte("v1")).String()[:4], client.HashCode([]byte("v2")).String()[:4]
	want := "a " + h2 + ", b " + h1
	if got := w.listProjects(w.owner); got != want {
		t.Errorf("projects = %s, want %s", got, want)
	}
	w.restart()
	if got := w.listProjects(w.owner); got != want || w.runner.loaded.Load() != 3 {
		t.Errorf("after a restart: %s, %d programs loaded, want the same list and still 3 loads", got, w.runner.loaded.Load())
	}
	mustCall(t, w.client("b", "v1"), "put", "k", "v")
	if d, err := w.ownerClient().Delete(t.Context(), w.owner, "b"); err != nil || d.Kept {
		t.Fatalf("deleting: %+v, %v, want success without Kept", d, err)
	}
	expectRefusal(t, w.client("b", "v1"), client.CodeProjectNotFound, "get", "k")
	if _, err := w.ownerClient().Delete(t.Context(), w.owner, "b"); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("deleting twice: %v, want ErrProjectNotFound", err)
	}
	for _, name := range files.Names() {
		if strings.HasPrefix(name, storeName(w.projectID("b"))) && name != entryName(w.projectID("b")) {
			t.Errorf("the file %s still exists after the deletion", name)
		}
	}
	if c := w.readCatalogEntry("b"); c == nil || !reflect.DeepEqual(*c, catalog.Entry{Past: c.Past}) || len(c.Past) == 0 {
		t.Errorf("catalog entry = %+v, want only the ended history", c)
	}
	if n, _ := w.host.local.Disk.Totals(); n != 1 {
		t.Errorf("%d projects count against the limit, want 1", n)
	}
	if got := w.listProjects(w.owner); got != "a "+h2 {
		t.Errorf("projects after the deletion = %s, want only a", got)
	}
	w.deploy("b", "v1", 1) // a new, empty project
	if got := mustCall(t, w.client("b", "v1"), "get", "k"); got != "null" {
		t.Errorf("value after deleting and redeploying = %s, want null", got)
	}
}

// The host rebuilds a missing or damaged catalog entry from the store, in the background and without loading the code.
func TestListAfterAnEarlierRelease(t *testing.T) {
	synctest.Test(t, listAfterAnEarlierRelease)
}

func listAfterAnEarlierRelease(t *testing.T) {
	files := persisttest.NewFiles()
	w := newLocalTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("p", "v1", 1)
	for _, damaged := range [][]byte{nil, {}, []byte("card"), make([]byte, 1<<20)} {
		files.Set(entryName(w.projectID("p")), damaged)
		loaded := w.runner.loaded.Load()
		w.restartLocal(t)
		synctest.Wait()
		list, err := w.ownerClient().Projects(t.Context(), w.owner)
		if err != nil {
			t.Fatalf("list with a damaged entry of %d bytes: %v", len(damaged), err)
		}
		if list.Unread != 0 || len(list.Projects) != 1 {
			t.Fatalf("list with a damaged entry of %d bytes = %+v, want one project and none unread", len(damaged), list)
		}
		if p := list.Projects[0]; p.Name != "p" || p.Deployed != nil {
			t.Fatalf("project with a damaged entry of %d bytes = %+v, want p without a deployment time", len(damaged), p)
		}
		if n := w.runner.loaded.Load(); n != loaded {
			t.Error("rebuilding the catalog entry loaded the project's code")
		}
	}
}

// readCatalogEntry returns what the host's catalog has of a project.
func (w *testHost) readCatalogEntry(project string) *catalog.Entry {
	return w.host.pool.Site().Read(wire.ProjectID(w.projectID(project)))
}

// Only the owner can list or delete a project, and no order can be altered or replayed.
func TestOnlyTheOwnerListsAndDeletesProjects(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	otherOwner := newOwnerKey(t)
	if list, err := w.ownerClient().Projects(t.Context(), otherOwner); err != nil || len(list.Projects) != 0 {
		t.Errorf("another owner lists %+v, %v, want no projects", list, err)
	}
	if _, err := w.ownerClient().Delete(t.Context(), otherOwner, "p"); !errors.Is(err, client.ErrProjectNotFound) {
		t.Errorf("Delete by another owner: %v, want ErrProjectNotFound", err)
	}
	send := func(m wire.OrderMessage) client.Code {
		t.Helper()
		body, err := wire.Codec.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		sealed, opener := sealRawRequest(t, w, wire.OrderInfo(testRuntime), body)
		raw, err := w.host.Order(t.Context(), sealed)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := wire.OpenReply(opener, raw)
		if err != nil {
			t.Fatal(err)
		}
		return client.Code(reply.Code)
	}
	signed := func(owner ed25519.PrivateKey, m wire.OrderMessage) wire.OrderMessage {
		t.Helper()
		m, err := wire.SignOrder(owner, testRuntime, wire.Session(w.host.currentSession()), m)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	forged := signed(otherOwner, wire.OrderMessage{Do: wire.OrderDelete, Project: "p"})
	forged.Owner = w.owner.Public().(ed25519.PublicKey)
	if got := send(forged); got != client.CodeBadSignature {
		t.Errorf("signed by another: %q, want CodeBadSignature", got)
	}
	logs := signed(w.owner, wire.OrderMessage{Do: wire.OrderLogs, Project: "p"})
	altered := logs
	altered.Do = wire.OrderDelete
	if got := send(altered); got != client.CodeBadSignature {
		t.Errorf("turned into another order: %q, want CodeBadSignature", got)
	}
	if got := send(logs); got != "" {
		t.Errorf("genuine order: %q, want success", got)
	}
	if got := send(logs); got != client.CodeDuplicate {
		t.Errorf("replayed order: %q, want CodeDuplicate", got)
	}
	if got := send(signed(w.owner, wire.OrderMessage{Do: "rename", Project: "p"})); got != client.CodeBadOrder {
		t.Errorf("an unknown order: %q, want CodeBadOrder", got)
	}
	if got := send(signed(w.owner, wire.OrderMessage{Do: wire.OrderDelete})); got != client.CodeBadOrder {
		t.Errorf("without a project: %q, want CodeBadOrder", got)
	}
	old := signed(w.owner, wire.OrderMessage{Do: wire.OrderDelete, Project: "p"})
	w.restart()
	if got := send(old); got != client.CodeStaleSession {
		t.Errorf("order from before a restart: %q, want CodeStaleSession", got)
	}
	mustCall(t, w.client("p", "v1"), "echo")
}

// Deleting a project with "data: sealed" removes its data, but the name still accepts no other code.
func TestSealedProjectsStaySealed(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	deploy := func(code string, sequence uint64, s client.Settings) error {
		_, err := w.client("p", code).DeployWith(t.Context(), w.owner, "p", []byte(code), sequence, s)
		return err
	}
	if err := deploy("v1", 1, client.Settings{Data: client.DataSealed}); err != nil {
		t.Fatal(err)
	}
	c := w.client("p", "v1")
	for range 3 {
		mustCall(t, c, "lendMany", "k")
	}
	if d, err := c.Delete(t.Context(), w.owner, "p"); err != nil || !d.Kept {
		t.Fatalf("deleting: %+v, %v, want success with Kept", d, err)
	}
	for range 2 {
		expectRefusal(t, c, client.CodeProjectNotFound, "list", "")
		list, err := c.Projects(t.Context(), w.owner)
		if err != nil || len(list.Projects) != 1 || !list.Projects[0].Deleted {
			t.Errorf("the list: %+v, %v, want one project marked as deleted", list, err)
		}
		w.restart()
		c = w.client("p", "v1")
	}
	if err := deploy("v2", 2, client.Settings{}); !errors.Is(err, client.ErrSealed) {
		t.Errorf("other code: %v, want ErrSealed", err)
	}
	if err := deploy("v1", 2, client.Settings{Data: client.DataSealed}); err != nil {
		t.Fatal(err)
	}
	if got := mustCall(t, c, "list", ""); got != "[]" {
		t.Errorf("keys after deleting and redeploying = %s, want none", got)
	}
}

// After a crash in the middle of a deletion, the next deployment sees none of the old data.
func TestDeletionIsFinished(t *testing.T) {
	t.Parallel()
	for step := 1; ; step++ {
		files := persisttest.NewFiles()
		w := newTestHost(t, func(c *Config) { c.Files = files })
		if _, err := w.client("p", "v1").DeployWith(t.Context(), w.owner, "p", []byte("v1"), 1, client.Settings{Data: client.DataSealed}); err != nil {
			t.Fatal(err)
		}
		mustCall(t, w.client("p", "v1"), "put", "k", "v")
		files.FailAt(step, true)
		_, failed := w.ownerClient().Delete(t.Context(), w.owner, "p")
		files.FailAt(0, false)
		w.cfg.Files = files.Clone()
		w.restart()
		_, err := w.client("p", "v1").DeployWith(t.Context(), w.owner, "p", []byte("v1"), 2, client.Settings{Data: client.DataSealed})
		if err != nil {
			t.Fatalf("deploy after a crash at step %d: %v", step, err)
		}
		// The data may remain only if the crash came before the deletion's first commit.
		got := mustCall(t, w.client("p", "v1"), "get", "k")
		if got != "null" && (failed == nil || step > 2) {
			t.Errorf("crash at step %d: value = %s, want null", step, got)
		}
		if failed == nil {
			break
		}
	}
}

// If the storage cannot remove files, the deletion is refused with that reason, and the project keeps working.
func TestFilesThatCannotBeRemoved(t *testing.T) {
	t.Parallel()
	w := newTestHost(t, func(c *Config) { c.Files = struct{ persist.Files }{persisttest.NewFiles()} })
	w.deploy("p", "v1", 1)
	_, err := w.ownerClient().Delete(t.Context(), w.owner, "p")
	if refusal, ok := errors.AsType[*client.CallError](err); !ok || !strings.Contains(refusal.Message, "cannot remove") {
		t.Errorf(`deleting: %v, want a refusal with "cannot remove"`, err)
	}
	mustCall(t, w.client("p", "v1"), "echo")
}

// A catalog entry is encrypted, and bound to its project.
func TestCatalogEntriesAreEncrypted(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("p", "v1", 1)
	w.deploy("q", "v1", 1)
	p, q := files.Bytes(entryName(w.projectID("p"))), files.Bytes(entryName(w.projectID("q")))
	if len(p) == 0 || bytes.Contains(p, w.owner.Public().(ed25519.PublicKey)) {
		t.Error("the catalog entry is empty, or has the owner's key in plaintext")
	}
	files.Set(entryName(w.projectID("p")), q)
	if c := w.readCatalogEntry("p"); c != nil {
		t.Errorf("another project's catalog entry was accepted: %+v", c)
	}
}

// sealRawRequest encrypts an arbitrary body to the host, so that tests can send what a client would not.
func sealRawRequest(t *testing.T, w *testHost, info, body []byte) ([]byte, *mail.ReplyOpener) {
	t.Helper()
	to, err := mail.ParseRecipient(w.host.PublicKey())
	if err != nil {
		t.Fatal(err)
	}
	request, opener, err := mail.SealRequest(to, info, nil, body)
	if err != nil {
		t.Fatal(err)
	}
	return request, opener
}

// The untrusted host diverts a deletion to a genuine host with an empty disk, which refuses its session as stale. The order is still valid
// at the real site, so the client must report an unknown outcome instead of retrying. When the order arrives there later, it must not delete
// a new project of the same name.
func TestOrderThatAnotherProcessHasRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.deployNext("p", "v1", client.Settings{})
		cfg := s.cfg
		cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
		lone := &testHost{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
		lone.startHost()

		var first *http.Request
		owner := s.balancedClient("p", "v1")
		found := must(owner.Copy(t.Context(), s.owner, "p")) // so that the next POST is the deletion
		owner.HTTP = &http.Client{Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
			if first != nil || r.Method != http.MethodPost {
				return s.RoundTrip(r)
			}
			first = r.Clone(t.Context())
			first.Body, _ = r.GetBody()
			return handlerTransport{lone.host.Handler()}.RoundTrip(r)
		})}
		if _, err := owner.DeleteCopy(t.Context(), s.owner, "p", found.Name); !errors.Is(err, client.ErrUnknown) {
			t.Fatalf("deletion that another process refused: %v, want ErrUnknown and no retry", err)
		}

		// The owner deletes the project again and deploys a new one. Then the first order arrives.
		must(owner.Delete(t.Context(), s.owner, "p"))
		c := s.deployNext("p", "v2", client.Settings{})
		mustCall(t, c, "put", "k", "v")
		if _, err := s.RoundTrip(first); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Call(t.Context(), "get", args("k")); err != nil {
			t.Errorf("one order has deleted the project twice: %v", err)
		}
	})
}

const denyList = `
export async function fill() {
	for (let i = 0; i < 100; i++) await kv.put("account/" + i, "x".repeat(500));
	await kv.put("revoked/mallory", "1");
}
export async function send(url, to) {
	if ((await kv.list("revoked/")).includes("revoked/" + to)) return "revoked";
	await fetch(url, {method: "POST", body: "the secret"});
	return "sent";
}
export async function revoked() {
	if ((await kv.list("revoked/")).length == 0) throw new Error("nobody is revoked");
}
`

// pageFailingTable is a table that fails one read of a project's pages.
type pageFailingTable struct {
	*persisttest.Table
	left atomic.Int64 // counts down to the read that fails
}

func (w *pageFailingTable) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	if strings.HasPrefix(store, "project-") && w.left.Add(-1) == 0 {
		return nil, errors.New("the connection broke")
	}
	return w.Table.Pages(ctx, store, ids)
}

// If a page cannot be read, kv.list fails like kv.get, instead of returning a partial list. Otherwise the database could hide an
// entry of a deny list.
func TestListNeverReturnsAPartialResult(t *testing.T) {
	runner, err := realRunner()
	if err != nil {
		t.Fatal(err)
	}
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	own, err := egress.ParseList([]string{server.URL})
	if err != nil {
		t.Fatal(err)
	}
	table := &pageFailingTable{Table: new(persisttest.Table)}
	s := newSite(t, 1, func(c *Config) {
		c.Table, c.Runner, c.Egress = table, runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	c := s.deployNext("p", denyList, client.Settings{Fetch: []string{server.URL}})
	mustCall(t, c, "fill")
	if got := mustCall(t, c, "send", server.URL, "mallory"); got != `"revoked"` {
		t.Fatalf(`send to a revoked recipient = %s, want "revoked"`, got)
	}
	for function, list := range map[string][]string{"send": {server.URL, "mallory"}, "revoked": nil} {
		for page := int64(1); ; page++ {
			cold := s.addHost()
			table.left.Store(page)
			_, err := cold.client("p", denyList).Call(t.Context(), function, args(list...))
			missed := table.left.Swap(0) <= 0 // whether the call reached the failing read
			if n := requests.Swap(0); n > 0 {
				t.Errorf("without page %d, the function has sent the secret to somebody who is revoked. Its caller gets: %v", page, err)
			}
			if refusal, ok := errors.AsType[*client.CallError](err); ok && refusal.Code == client.CodeScript {
				t.Errorf("without page %d, the caller gets the function's exception instead of a storage error: %v", page, err)
			}
			if err := cold.host.Close(); err != nil {
				t.Fatal(err)
			}
			if !missed {
				break
			}
		}
	}
}
