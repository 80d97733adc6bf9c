package functions

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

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

// withholding is a database that does not answer one question for a page of a project.
type withholding struct {
	*persisttest.Table
	left atomic.Int64 // questions until that one
}

func (w *withholding) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	if strings.HasPrefix(store, "project-") && w.left.Add(-1) == 0 {
		return nil, errors.New("the connection broke")
	}
	return w.Table.Pages(ctx, store, ids)
}

// A listing that could not be read is an error, as a value is that could not be read.
func TestAListIsWholeOrAnError(t *testing.T) {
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
	table := &withholding{Table: new(persisttest.Table)}
	s := newSite(t, 1, func(c *Config) {
		c.Table, c.Runner, c.Egress = table, runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	c := s.deploys("p", denyList, Settings{Fetch: []string{server.URL}})
	call(t, c, "fill")
	if got := call(t, c, "send", server.URL, "mallory"); got != `"revoked"` {
		t.Fatal(got)
	}
	for function, list := range map[string][]string{"send": {server.URL, "mallory"}, "revoked": nil} {
		for page := int64(1); ; page++ {
			cold := s.join()
			table.left.Store(page)
			_, err := cold.client("p", denyList).Call(t.Context(), function, args(list...))
			missed := table.left.Swap(0) <= 0
			if n := requests.Swap(0); n > 0 {
				t.Errorf("without page %d, the function has sent the secret to somebody who is revoked. Its caller gets: %v", page, err)
			}
			if refusal, ok := errors.AsType[*CallError](err); ok && refusal.Code == CodeScript {
				t.Errorf("without page %d, the caller gets the function's word: %v", page, err)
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
