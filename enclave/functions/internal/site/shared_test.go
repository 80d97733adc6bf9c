package site

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// network connects the hosts of one Table. They send no heartbeats by themselves after joining.
type network struct {
	t       *testing.T
	cluster *workloadkeystest.Policy
	table   persisttest.Table
	hosts   map[string]*Shared
}

func newNetwork(t *testing.T) *network {
	return &network{t: t, cluster: workloadkeystest.NewPolicy("p"), hosts: map[string]*Shared{}}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (n *network) addHost() *Shared {
	source, name := n.cluster.Keys(), fmt.Sprint("host-", len(n.hosts))
	keys := must(keyring.Open(n.t.Context(), source))
	files := must(catalog.OpenFiles(catalog.Config{Files: persisttest.NewFiles(), Keys: source, Clock: time.Now, Logger: slog.New(slog.DiscardHandler)}, keys))
	s := must(Join(n.t.Context(), Config{Local: &Single{files, NewSessions(keys, SessionCalls)}, Table: &n.table, Address: "http://" + name, Transport: n}))
	n.t.Cleanup(func() { _ = s.Close() })
	n.hosts[name] = s
	return s
}

// RoundTrip serves PeersPath.
func (n *network) RoundTrip(r *http.Request) (*http.Response, error) {
	rec := httptest.NewRecorder()
	switch reply, err := n.hosts[r.URL.Host].ServePeer(r.Context(), must(io.ReadAll(r.Body))); {
	case errors.Is(err, wire.ErrCannotOpen):
		httpserver.Refuse(rec, http.StatusBadRequest, wire.CodeCannotOpen, err.Error())
	case err != nil:
		httpserver.Refuse(rec, http.StatusBadRequest, wire.CodeBadRequest, err.Error())
	default:
		rec.Body.Write(must(json.Marshal(wire.ReplyDocument{Reply: reply})))
	}
	return rec.Result(), nil
}

func memberOf(s *Shared) *member { return &member{id: s.sessions.self, address: s.address} }

// A host accepts the session of a peer that has just joined, even right after a failed lookup of another peer.
func TestNewHostsAreFound(t *testing.T) {
	n := newNetwork(t)
	first := n.addHost()
	for range 2 {
		gone := NewSessions(first.sessions.keys, SessionCalls)
		if refused, ours := first.Take(t.Context(), gone.Current(), wire.NewInvocation(), true); refused == nil || !ours {
			t.Errorf("the session of a host that is gone: %v, %v, want a refusal of a session that is recognised as this runtime's", refused, ours)
		}
		if refused, _ := first.Take(t.Context(), n.addHost().sessions.Current(), wire.NewInvocation(), true); refused != nil {
			t.Errorf("the session of a new host: %v, want it accepted", refused)
		}
	}
}

// A leaving host gives no session of its own, also not for a project that any host may serve.
func TestLeavingHostGivesTheSessionOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		leaving, next := n.addHost(), n.addHost()
		leaving.anyHost.add(wire.ProjectID{2})
		leaving.Leave(t.Context())
		for _, project := range []*wire.ProjectID{nil, {1}, {2}} {
			if session, _ := leaving.Session(t.Context(), project); session != next.sessions.Current() {
				t.Errorf("for project %v, the leaving host does not hand out its successor's session", project)
			}
		}
	})
}

// After a relayed response is lost, the project stays with its owning host if that host still answers peer requests.
func TestLostResponseDoesNotReassignProject(t *testing.T) {
	for name, lose := range map[string]func() (*http.Response, error){
		"a reset": func() (*http.Response, error) { return nil, io.ErrUnexpectedEOF },
		"a proxy's error": func() (*http.Response, error) {
			return &http.Response{StatusCode: http.StatusBadGateway, Body: http.NoBody}, nil
		},
	} {
		for _, dead := range []bool{false, true} {
			n := newNetwork(t)
			n.addHost()
			s := n.addHost()
			id := foreignProject(s)
			s.peers.http.Transport = transport(func(r *http.Request) (*http.Response, error) {
				if r.URL.Path == PeersPath && !dead {
					return n.RoundTrip(r)
				}
				must(io.ReadAll(r.Body))
				return lose()
			})
			if relayed, err := s.Relay(httptest.NewRequest(http.MethodPost, "/call", nil), id, []byte("{}"), nil); !relayed || !errors.Is(err, errOwnerLost) {
				t.Errorf("%s: relayed %v, %v, want true and errOwnerLost", name, relayed, err)
			}
			if moved := s.ownerOf(t.Context(), id) == nil; moved != dead {
				t.Errorf("%s: the owner is dead: %v; the project has moved: %v, want both the same", name, dead, moved)
			}
		}
	}
}

// foreignProject returns a project that another host owns.
func foreignProject(s *Shared) (id wire.ProjectID) {
	for s.Owns(id) {
		id = sha256.Sum256(id[:])
	}
	return id
}

// A relay header that does not decrypt makes a host ask the cluster for a newer key. Even if more forged headers arrive than may
// wait for that answer, only the owning host serves the requests.
func TestForgedRelayHeadersDoNotChangeRouting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.addHost()
		s := n.addHost()
		id := foreignProject(s)
		s.peers.http.Transport = transport(func(*http.Request) (*http.Response, error) {
			return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
		})
		var relays sync.WaitGroup
		var servedHere atomic.Int32
		for range 100 {
			relays.Go(func() {
				r := httptest.NewRequest(http.MethodPost, "/call", nil)
				r.Header.Set(RelayHeader, "false")
				if relayed, err := s.Relay(r, id, []byte("{}"), func(*http.Response) {}); !relayed && err == nil {
					servedHere.Add(1)
				}
			})
		}
		relays.Wait()
		if servedHere.Load() > 0 {
			t.Errorf("a host that is not the owner serves %d requests, want 0", servedHere.Load())
		}
	})
}

// A caller cannot make another host than the owning one serve a request by closing its side of the connection.
func TestCancelledRequestStaysWithOwner(t *testing.T) {
	n := newNetwork(t)
	n.addHost()
	s := n.addHost()
	id := foreignProject(s)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s.peers.http.Transport = transport(func(r *http.Request) (*http.Response, error) { return nil, r.Context().Err() })
	if relayed, err := s.Relay(httptest.NewRequestWithContext(ctx, http.MethodPost, "/call", nil), id, []byte("{}"), nil); !relayed && err == nil {
		t.Error("a host that is not the owner serves the request")
	}
	if s.ownerOf(t.Context(), id) == nil {
		t.Error("the cancelled request reassigned the project")
	}
}
