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

// Only a client that can read the data directory can give orders, one at a time. The network sees neither the order nor the
// token.
func TestOrdersNeedAccessToTheDataDirectory(t *testing.T) {
	t.Parallel()
	const path, password = "/work", "the password"
	server, dir, otherDir := httptest.NewUnstartedServer(nil), t.TempDir(), t.TempDir()
	door, err := NewDoor(dir, server.Listener.Addr(), nil)
	if _, other := NewDoor(otherDir, server.Listener.Addr(), nil); err != nil || other != nil {
		t.Fatalf("create two endpoints: %v, %v", err, other)
	}
	var followed atomic.Int64
	orders, err := WithOrders(door, dir, path, func(order *string, say func(int)) {
		followed.Add(1)
		say(len(*order))
		say(0)
	}, http.NotFoundHandler())
	if _, other := WithOrders[int, int](door, otherDir, path, nil, nil); err != nil || other != nil {
		t.Fatalf("enable orders for two directories: %v, %v", err, other)
	}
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

	if err := give(otherDir, password); !errors.Is(err, ErrNotRunning) {
		t.Errorf("with another secret: %v", err)
	}
	for _, body := range []string{"", `"plain"`, strings.Repeat("x", maxOrder+1)} {
		w := httptest.NewRecorder()
		orders.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, strings.NewReader(body)))
		if w.Code != http.StatusNotFound {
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

// recordedEndpoint is an endpoint for orders, behind a network that records its requests.
type recordedEndpoint struct {
	dir      string
	orders   http.Handler
	followed atomic.Int64
	impostor atomic.Pointer[http.HandlerFunc] // answers instead of the endpoint
	last     atomic.Pointer[[]byte]           // the body of the last order
	token    atomic.Pointer[string]           // the last backup token that was sent
}

const tappedPath = "/work"

func newTapped(t *testing.T) *recordedEndpoint {
	n, server := &recordedEndpoint{dir: t.TempDir()}, httptest.NewUnstartedServer(nil)
	door, err := NewDoor(n.dir, server.Listener.Addr(), nil)
	if err != nil {
		t.Fatal(err)
	}
	if n.orders, err = WithOrders(door, n.dir, tappedPath, func(_ *string, say func(int)) { say(int(n.followed.Add(1))) }, door); err != nil {
		t.Fatal(err)
	}
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if token, shown := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); shown {
			n.token.Store(&token)
		} else {
			n.last.Store(&body)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if impostorHandler := n.impostor.Load(); impostorHandler != nil {
			(*impostorHandler)(w, r)
			return
		}
		n.orders.ServeHTTP(w, r)
	})
	server.Start()
	t.Cleanup(server.Close)
	return n
}

func (n *recordedEndpoint) giveOrder(t *testing.T) (lines int, err error) {
	err = Give(t.Context(), n.dir, "", tappedPath, new("the password"), func(int) { lines++ })
	return lines, err
}

// deliverOrder passes a recorded or forged order to the endpoint.
func (n *recordedEndpoint) deliverOrder(order []byte) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	n.orders.ServeHTTP(w, httptest.NewRequest(http.MethodPost, tappedPath, bytes.NewReader(order)))
	return w
}

// Running and Fetch reveal the backup token to any process on the port. That token can neither decrypt nor forge an order.
func TestBackupTokenCannotDecryptOrForgeOrders(t *testing.T) {
	t.Parallel()
	n := newTapped(t)
	if _, err := n.giveOrder(t); err != nil || !Running(t.Context(), n.dir) {
		t.Fatalf("give an order: error %v; want none, and a running process", err)
	}
	key := orderCipher(*n.token.Load(), tappedPath)
	if order, err := key.Open(nil, nil, *n.last.Load(), nil); err == nil {
		t.Errorf("the network reads %s", order)
	}
	n.deliverOrder(key.Seal(nil, nil, []byte(`"its own"`), nil))
	if n.followed.Load() != 1 {
		t.Error("the network has given an order")
	}
}

// Neither an order nor its response can be replayed.
func TestOrdersAndResponsesCannotBeReplayed(t *testing.T) {
	t.Parallel()
	n := newTapped(t)
	var answer atomic.Pointer[[]byte]
	n.impostor.Store(new(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if answer.Load() == nil {
			answer.Store(new(n.deliverOrder(*n.last.Load()).Body.Bytes()))
		}
		w.Header().Set("Content-Type", linesType)
		_, _ = w.Write(*answer.Load())
	})))
	if lines, err := n.giveOrder(t); err != nil || lines != 1 {
		t.Fatalf("the first order gave %d lines, %v; want one line", lines, err)
	}
	n.deliverOrder(*n.last.Load())
	if n.followed.Load() != 1 {
		t.Error("an order was followed again")
	}
	if lines, err := n.giveOrder(t); err == nil || lines > 0 {
		t.Errorf("the answer to an earlier order: %d lines, %v", lines, err)
	}
}
