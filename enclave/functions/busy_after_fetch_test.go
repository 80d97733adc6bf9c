package functions

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/egress"
)

const payments = `
export async function pay(url, order) {
	const total = await kv.get("total", "json");
	await fetch(url, {method: "POST", body: order});
	await kv.put("total", JSON.stringify(total + 1));
}
`

// "busy" says that nothing has happened, so a call that has sent a request never ends with it.
func TestBusyMeansThatNothingWasSent(t *testing.T) {
	runner, err := realRunner()
	if err != nil {
		t.Fatal(err)
	}
	var charged atomic.Int64
	both := make(chan struct{})
	bank := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if charged.Add(1) == 2 {
			close(both)
		}
		select {
		case <-both:
		case <-time.After(time.Second):
		}
	}))
	defer bank.Close()
	own, err := egress.ParseList([]string{bank.URL})
	if err != nil {
		t.Fatal(err)
	}
	s := newSite(t, 2, func(c *Config) {
		c.Runner, c.Egress = runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	s.deploys("p", payments, Settings{Fetch: []string{bank.URL}})
	clients := []*Client{s.at(0, "p", payments), s.at(1, "p", payments)}
	for _, c := range clients {
		refused(t, c, CodeFunctionNotFound, "none") // the host has the code now
	}
	var all sync.WaitGroup
	for i, order := range []string{"first", "second"} {
		all.Go(func() {
			for { // as the reference says of busy
				_, err := clients[i].Call(t.Context(), "pay", args(bank.URL, order))
				if !errors.Is(err, ErrBusy) || errors.Is(err, ErrUnknown) {
					return
				}
				t.Logf("%s: %v", order, err)
			}
		})
	}
	all.Wait()
	if n := charged.Load(); n > 2 {
		t.Errorf("two orders were charged %d times", n)
	}
}
