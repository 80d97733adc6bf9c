package node

import (
	"bytes"
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

const distantRoundTrip = 200 * time.Millisecond

// distantConn delivers each write a round trip later, and does not make the writer wait.
type distantConn struct {
	net.Conn
	lastDelivered chan struct{}
}

func (c *distantConn) Write(b []byte) (int, error) {
	data, previous, delivered := bytes.Clone(b), c.lastDelivered, make(chan struct{})
	c.lastDelivered = delivered
	time.AfterFunc(distantRoundTrip, func() {
		defer close(delivered)
		if previous != nil {
			<-previous
		}
		_, _ = c.Conn.Write(data) // the reader notices a closed connection
	})
	return len(b), nil
}

// distantWorkload is a new process whose nodes are a round trip away.
type distantWorkload struct {
	*workloadkeys.Keys
	t      *testing.T
	client *client.Client
}

func (s *site) startDistantWorkload(t *testing.T, constraint string) distantWorkload {
	c, err := client.New(client.Config{
		ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), NoMembers: true, Root: s.world.Root(),
		Attest: s.attesterFor(s.launchEnclave("machine-app", appImage)),
		Net: func(ctx context.Context, network, addr string) (net.Conn, error) {
			time.Sleep(distantRoundTrip)
			conn, err := s.dialNode(ctx, network, addr)
			return &distantConn{Conn: conn}, err
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return distantWorkload{Keys: workloadkeys.New(c, constraint), t: t, client: c}
}

// expectKey fails unless get returns version 1.1 of a name's key, after the given number of round trips.
func (w distantWorkload) expectKey(step, name string, trips int, get func(ctx context.Context, name string) (secret.Key, error)) {
	w.t.Helper()
	began := time.Now()
	key, err := get(w.t.Context(), name)
	if got := int(time.Since(began) / distantRoundTrip); err != nil || got != trips {
		w.t.Fatalf("%s: got %v after %d round trips, want a key after %d", step, err, got, trips)
	}
	if want, err := w.At(w.t.Context(), name, "aes-256", 1); err != nil || !key.Equal(want) {
		w.t.Errorf("%s: a plain request gets another key (%v)", step, err)
	}
}

func (w distantWorkload) keyForNewData(ctx context.Context, name string) (secret.Key, error) {
	n, err := w.NameAndNewestKey(ctx, name, "aes-256")
	if err != nil {
		return secret.Key{}, err
	}
	defer n.Close()
	if _, err := workloadkeys.SelectForWriting(ctx, n, 0); err != nil {
		return secret.Key{}, err
	}
	key, _, carried := n.TakeNewestKey()
	if !carried {
		return secret.Key{}, errors.New("no reply has carried the key")
	}
	return key, nil
}

func (w distantWorkload) numberedKey(ctx context.Context, name string) (secret.Key, error) {
	return w.NumberedKey(ctx, name, "aes-256", 1)
}

// keyOf returns a function that gets a name's key as an app does, and updates the app's record.
func (w distantWorkload) keyOf(app *workloadkeys.Workload) func(context.Context, string) (secret.Key, error) {
	return func(ctx context.Context, name string) (secret.Key, error) {
		n, err := w.NameWithKey(ctx, name, app.WantPinned("aes-256", 0))
		if err != nil {
			return secret.Key{}, err
		}
		defer n.Close()
		v, err := app.Select(ctx, n)
		if err != nil {
			return secret.Key{}, err
		}
		return app.Key(ctx, n, "aes-256", v)
	}
}

// TCP, TLS and the node's evidence take one round trip each. The fourth carries the client's evidence and its first request.
func TestRoundTripsOfAStart(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		constraint := policy.Governed(s.createShopPolicy(s.newAppClient(nodes[0].APIAddr()))).String()
		app := &workloadkeys.Workload{Authentic: true}

		first := s.startDistantWorkload(t, constraint)
		first.expectKey("the first start", "seal", 5, first.keyForNewData)
		first.expectKey("a new numbered key", "raw", 2, first.numberedKey)
		first.expectKey("an app's new key", "db", 2, first.keyOf(app))

		again := s.startDistantWorkload(t, constraint)
		again.expectKey("a restart", "seal", 4, again.keyForNewData)
		again.expectKey("a numbered key", "raw", 1, again.numberedKey)
		again.expectKey("an app's key", "db", 1, again.keyOf(app))
		again.expectKey("a name that begins another", "r", 2, again.numberedKey)
		if held, err := again.Held(t.Context(), workloadkeys.Holder{Kind: workloadkeys.Named, Name: "r"}); held != 1 || err != nil {
			t.Errorf("the hold of a numbered key: got %d, %v; want version 1", held, err)
		}
	})
}

func TestKeyWithAHoldIsThatOfNewData(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		node := s.startNodes("a")[0]
		c := s.newAppClient(node.APIAddr())
		constraint := policy.Governed(s.createShopPolicy(c)).String()
		keys, ctx := workloadkeys.New(c, constraint), t.Context()
		lookUp := func(keys *workloadkeys.Keys) *workloadkeys.Name {
			n, err := keys.NameAndNewestKey(ctx, "seal", "aes-256")
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
		if _, _, carried := lookUp(keys).TakeNewestKey(); carried {
			t.Error("a name without a hold has got a key")
		}
		if _, err := keys.ForWriting(ctx, "seal"); err != nil {
			t.Fatal(err)
		}
		key, reply, _ := lookUp(keys).TakeNewestKey()
		node.recent.mu.Lock()
		releases := len(node.recent.releases)
		node.recent.mu.Unlock()
		if releases != 1 {
			t.Errorf("GET /recent lists %d key releases, want 1", releases)
		}
		want, wantReply, err := keyroot.ForNewData(ctx, c, api.KeyRequest{Constraint: constraint, Name: "seal", Purpose: "aes-256", Held: true})
		if err != nil || !key.Equal(want) || reply.Version != wantReply.Version {
			t.Errorf("got version %+v, want the key of %+v (%v)", reply.Version, wantReply.Version, err)
		}

		const replaceUnsafe = true
		err = lookUp(workloadkeys.New(c, appImage.Constraint())).HandOver(ctx, "aes-256", lookUp(keys), replaceUnsafe)
		if !errors.Is(err, workloadkeys.ErrWaiting) {
			t.Fatalf("offer keys: got %v, want ErrWaiting", err)
		}
		if _, _, carried := lookUp(keys).TakeNewestKey(); carried {
			t.Error("a name with an offer has got a key")
		}
	})
}
