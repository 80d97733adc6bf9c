package seal

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
)

// hostedCluster also answers questions about holds, as *client.Client does. Its host can cut it off, or delay those answers.
type hostedCluster struct {
	*cluster
	awayUntil   time.Time
	delay       time.Duration
	unconfirmed bool
	questions   int
}

func newHostedCluster() *hostedCluster { return &hostedCluster{cluster: newCluster("production")} }

func (c *hostedCluster) reach(ctx context.Context) error {
	select {
	case <-time.After(time.Until(c.awayUntil)):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (c *hostedCluster) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if err := c.reach(ctx); err != nil {
		return secret.Key{}, api.KeyReply{}, err
	}
	return c.cluster.Key(ctx, req)
}

func (c *hostedCluster) Hold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error) {
	if err := c.reach(ctx); err != nil {
		return api.HoldReply{}, err
	}
	c.mu.Lock()
	c.questions++
	reply := api.HoldReply{Live: api.LiveVersions{Generation: 1, Counter: c.counter}, Unconfirmed: c.unconfirmed}
	isDenied := slices.Contains(c.denied, req.Constraint)
	c.mu.Unlock()
	time.Sleep(c.delay)
	if isDenied {
		return api.HoldReply{}, api.NewProblem(api.CodePolicyDenied, "not for you")
	}
	return reply, nil
}

func (c *cluster) rotate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counter++
}

// sealWithin returns the version of a new blob.
func sealWithin(t *testing.T, s *Sealer, limit time.Duration) (uint64, error) {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	blob, err := s.Seal(ctx, nil, nil)
	if err != nil {
		return 0, err
	}
	h, err := Inspect(bytes.NewReader(blob))
	return h.Version.Counter, err
}

func TestSealingNeedsARecentAnswer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		s := newTestSealer(t, c, orders)
		var blob []byte
		for range 100 {
			blob = mustSeal(t, s, nil)
			time.Sleep(time.Second / 10)
		}
		if c.questions != 10 || c.countRequests() != 1 {
			t.Errorf("%d questions and %d key releases in ten seconds, want 10 and 1", c.questions, c.countRequests())
		}

		c.awayUntil = time.Now().Add(time.Minute)
		c.rotate()
		if _, err := sealWithin(t, s, time.Second); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Seal in an outage = %v, want DeadlineExceeded", err)
		}
		if _, err := s.Unseal(t.Context(), blob, aad); err != nil || time.Now().After(c.awayUntil) {
			t.Errorf("Unseal in an outage = %v, or it has waited", err)
		}
		if version, err := sealWithin(t, s, time.Hour); version != 2 {
			t.Errorf("after the outage: version %d and %v, want version 2", version, err)
		}
	})
}

func TestNothingIsSealedBeforeARepair(t *testing.T) {
	t.Parallel()
	c := newHostedCluster()
	c.unconfirmed = true
	if _, err := sealWithin(t, newTestSealer(t, c, orders), time.Minute); !errors.Is(err, errUnconfirmed) {
		t.Errorf("Seal = %v, want errUnconfirmed", err)
	}
}

func TestDelayedAnswerDoesNotHideARotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		w, _ := beginStream(t, newTestSealer(t, c, orders))
		time.Sleep(time.Second)
		c.delay = 5 * time.Second
		time.AfterFunc(time.Second, c.rotate)
		if _, err := w.Write(makePlaintext(2 * stream.ChunkSize)); err != nil {
			t.Fatalf("the piece from before the rotation: %v", err)
		}
		if err := w.Close(); !errors.Is(err, ErrRotated) {
			t.Errorf("Close just after the delayed answer = %v, want ErrRotated", err)
		}
	})
}

func TestSealOfflineEndsWithItsTimeOrARefusal(t *testing.T) {
	t.Parallel()
	for _, isRevoked := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newHostedCluster()
			s, err := New(Config{Keys: c, Constraints: []string{orders}, SealOffline: 10 * time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			mustSeal(t, s, nil)
			c.rotate()
			time.Sleep(time.Second)
			if isRevoked {
				c.denied = []string{orders}
			}
			if version, err := sealWithin(t, s, time.Minute); (err != nil) != isRevoked || version == 1 {
				t.Errorf("with the cluster (revoked: %t): version %d and %v", isRevoked, version, err)
			}

			c.awayUntil = time.Now().Add(time.Hour)
			time.Sleep(8 * time.Minute)
			for _, limit := range []time.Duration{3 * time.Second, time.Millisecond} {
				if _, err := sealWithin(t, s, limit); (err != nil) != isRevoked {
					t.Errorf("in an outage (revoked: %t): %v", isRevoked, err)
				}
			}
			time.Sleep(2 * time.Minute)
			if _, err := sealWithin(t, s, time.Minute); err == nil {
				t.Error("Seal succeeds after SealOffline")
			}
		})
	}
}

// beginStream returns a writer whose context has ended.
func beginStream(t *testing.T, s *Sealer) (io.WriteCloser, *bytes.Buffer) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	blob := new(bytes.Buffer)
	w, err := s.Writer(ctx, blob, aad)
	if err != nil {
		t.Fatal(err)
	}
	return w, blob
}

func TestRotationEndsAWriter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		s := newTestSealer(t, c, orders)
		piece := makePlaintext(2 * stream.ChunkSize)
		w, blob := beginStream(t, s)
		ending, _ := beginStream(t, s)
		time.Sleep(time.Minute)
		if _, err := w.Write(piece); err != nil {
			t.Fatalf("a piece before the rotation: %v", err)
		}

		c.rotate()
		time.Sleep(time.Second)
		before := blob.Len()
		if _, err := w.Write(piece); !errors.Is(err, ErrRotated) || blob.Len() != before {
			t.Errorf("Write = %v with %d bytes of output, want ErrRotated and none", err, blob.Len()-before)
		}
		if err := ending.Close(); !errors.Is(err, ErrRotated) {
			t.Errorf("Close = %v, want ErrRotated", err)
		}
	})
}

// slowSink takes a second for each chunk.
type slowSink struct{}

func (slowSink) Write(p []byte) (int, error) {
	time.Sleep(time.Second)
	return len(p), nil
}

func TestRotationEndsALargeWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		w, err := newTestSealer(t, c, orders).Writer(t.Context(), slowSink{}, nil)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(3*time.Second, c.rotate)
		if n, err := w.Write(make([]byte, 4*maxUnchecked)); !errors.Is(err, ErrRotated) || n > maxUnchecked+stream.ChunkSize {
			t.Errorf("Write = %d, %v; want ErrRotated after a MiB", n, err)
		}
	})
}

func TestOutageStallsAWriter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		s := newTestSealer(t, c, orders)
		hasty, _ := beginStream(t, s)
		patient, err := s.Writer(t.Context(), io.Discard, nil)
		if err != nil {
			t.Fatal(err)
		}
		c.awayUntil = time.Now().Add(10 * time.Minute)
		time.Sleep(time.Second)

		began := time.Now()
		if _, err := hasty.Write(makePlaintext(2 * stream.ChunkSize)); !errors.Is(err, blobkey.ErrStalled) || time.Since(began) != pieceWait {
			t.Errorf("with an ended context: %v after %v, want ErrStalled after %v", err, time.Since(began), pieceWait)
		}
		if err := patient.Close(); err != nil || time.Now().Before(c.awayUntil) {
			t.Errorf("with a live context: %v after %v, want success after the outage", err, time.Since(began))
		}
		if hasty.Close() == nil {
			t.Error("a writer that has lost a piece completes its blob")
		}
	})
}

func TestReaderEndsWithItsKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newHostedCluster()
		s := newTestSealer(t, c, orders)
		r, err := s.Reader(t.Context(), bytes.NewReader(mustSeal(t, s, makePlaintext(3*stream.ChunkSize))), aad)
		if err != nil {
			t.Fatal(err)
		}
		c.rotate()
		c.awayUntil = time.Now().Add(DefaultKeep)
		time.Sleep(time.Minute)
		if _, err := io.CopyN(io.Discard, r, stream.ChunkSize); err != nil || time.Now().After(c.awayUntil) {
			t.Fatalf("in an outage after a rotation: %v, or it has waited", err)
		}
		c.denied = []string{orders}
		time.Sleep(DefaultKeep)
		if n, err := io.Copy(io.Discard, r); n != 0 || !errors.Is(err, &api.Problem{Code: api.CodePolicyDenied}) {
			t.Errorf("after a revocation: %d bytes and %v, want none and the denial", n, err)
		}
	})
}

func TestCloseEndsWritersButNotReaders(t *testing.T) {
	t.Parallel()
	s := newTestSealer(t, newCluster("production"), orders)
	w, _ := beginStream(t, s)
	r, err := s.Reader(t.Context(), bytes.NewReader(mustSeal(t, s, aad)), aad)
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
	if err := w.Close(); !errors.Is(err, ErrClosed) {
		t.Errorf("closing the writer = %v, want ErrClosed", err)
	}
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, aad) {
		t.Errorf("the reader gives %q, %v", got, err)
	}
}
