package backup

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
)

// Only who can read the data directory gives orders, one at a time. The network learns neither the order nor the token.
func TestOrdersAreTheOperators(t *testing.T) {
	t.Parallel()
	const path, password = "/work", "the password"
	server, dir, strangers := httptest.NewUnstartedServer(nil), t.TempDir(), t.TempDir()
	door, err := NewDoor(dir, server.Listener.Addr(), nil)
	if _, other := NewDoor(strangers, server.Listener.Addr(), nil); err != nil || other != nil {
		t.Fatal(err, other)
	}
	var followed atomic.Int64
	orders := WithOrders(door, path, func(order *string, say func(int)) {
		followed.Add(1)
		say(len(*order))
		say(0)
	}, http.NotFoundHandler())
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var wire bytes.Buffer
		_ = r.Header.Write(&wire)
		r.Body = io.NopCloser(io.TeeReader(r.Body, &wire))
		orders.ServeHTTP(w, r)
		if strings.Contains(wire.String(), password) || strings.Contains(wire.String(), door.token) {
			t.Errorf("the network has seen %q", wire.String())
		}
	})
	server.Start()
	defer server.Close()
	var lines []int
	give := func(dir, order string) error {
		return Give(t.Context(), dir, "", path, &order, func(n int) { lines = append(lines, n) })
	}

	if err := give(strangers, password); !errors.Is(err, ErrNotRunning) {
		t.Errorf("with another token: %v", err)
	}
	for _, body := range []string{"", `"plain"`, strings.Repeat("x", maxOrder+1)} {
		w := httptest.NewRecorder()
		if orders.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))); w.Code != http.StatusNotFound {
			t.Errorf("%d bytes that are not sealed: status %d", len(body), w.Code)
		}
	}
	door.busy.Store(true)
	if err := give(dir, password); !errors.Is(err, ErrBusy) {
		t.Errorf("beside a backup: %v", err)
	}
	door.busy.Store(false)
	if err := give(dir, password); err != nil || !slices.Equal(lines, []int{len(password), 0}) || followed.Load() != 1 {
		t.Errorf("the operator's order: %v, lines %v, %d orders followed", err, lines, followed.Load())
	}
}
