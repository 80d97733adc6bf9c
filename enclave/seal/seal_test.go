package seal

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
)

// cluster is a fake key service. It derives a key from the constraint, name and version, unless the constraint is denied.
type cluster struct {
	id api.ID

	mu      sync.Mutex
	counter uint64
	retired uint64
	denied  []string
	asked   []api.KeyRequest
	wait    chan struct{} // nil: it answers at once
}

func newCluster(name string) *cluster { return &cluster{id: sha256.Sum256([]byte(name)), counter: 1} }

func (c *cluster) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked = append(c.asked, req)
	if c.wait != nil {
		select {
		case <-c.wait:
		case <-ctx.Done():
			return secret.Key{}, api.KeyReply{}, ctx.Err()
		}
	}
	v := req.Version
	if v.Counter == 0 {
		v = api.Version{Generation: 1, Counter: c.counter, GenerationID: c.id}
	}
	if slices.Contains(c.denied, req.Constraint) || v.Counter <= c.retired || v.Counter > c.counter || v.GenerationID != c.id {
		return secret.Key{}, api.KeyReply{}, api.NewProblem(api.CodePolicyDenied, "not for you")
	}
	raw := sha256.Sum256(fmt.Appendln(nil, c.id, req.Constraint, req.Name, req.Purpose, v))
	key, err := secret.New(raw[:])
	return key, api.KeyReply{Constraint: req.Constraint, Name: req.Name, Purpose: req.Purpose, Version: v, ClusterID: c.id}, err
}

func (c *cluster) countRequests() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.asked)
}

var (
	orders  = "POLICY:" + strings.Repeat("0a", 32)
	another = "POLICY:" + strings.Repeat("0b", 32)
	aad     = []byte("row 7")
)

func newTestSealer(t testing.TB, keys Keys, constraints ...string) *Sealer {
	t.Helper()
	s, err := New(Config{Keys: keys, Constraints: constraints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func mustSeal(t testing.TB, s *Sealer, plain []byte) []byte {
	t.Helper()
	b, err := s.Seal(t.Context(), plain, aad)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// sizes are around the borders of chunks.
var sizes = []int{0, 1, 1000, stream.ChunkSize - 1, stream.ChunkSize, stream.ChunkSize + 1, 2 * stream.ChunkSize, 2*stream.ChunkSize + 7}

func makePlaintext(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i ^ i>>8)
	}
	return b
}

// What one Sealer seals another opens, on whatever machine, in one piece or as a stream.
func TestSealAndUnseal(t *testing.T) {
	t.Parallel()
	c := newCluster("production")
	for _, n := range sizes {
		plain := makePlaintext(n)
		whole := mustSeal(t, newTestSealer(t, c, orders), plain)
		var stream bytes.Buffer
		w, err := newTestSealer(t, c, orders).Writer(t.Context(), &stream, aad)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{bytes.NewReader(plain)}, make([]byte, 999)); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if len(whole) != stream.Len() {
			t.Errorf("%d bytes: a blob of %d, as a stream %d", n, len(whole), stream.Len())
		}
		for i, blob := range [][]byte{whole, stream.Bytes()} {
			got, err := newTestSealer(t, c, orders).Unseal(t.Context(), blob, aad)
			if err != nil || !bytes.Equal(got, plain) {
				t.Errorf("%d bytes, way %d: %d, %v", n, i, len(got), err)
			}
			r, err := newTestSealer(t, c, orders).Reader(t.Context(), bytes.NewReader(blob), aad)
			if err != nil {
				t.Fatal(err)
			}
			if got, err = io.ReadAll(r); err != nil || !bytes.Equal(got, plain) {
				t.Errorf("%d bytes, stream %d: %d, %v", n, i, len(got), err)
			}
		}
	}
}

// After a rotation, old blobs open with their own version. New blobs get the new version within a second.
func TestRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster("production")
		s := newTestSealer(t, c, orders)
		old := mustSeal(t, s, []byte("old"))
		c.counter = 2
		if h, err := Inspect(bytes.NewReader(mustSeal(t, s, nil))); err != nil || h.Version.Counter != 1 {
			t.Errorf("header within the lease = %v, %v; want version 1", h, err)
		}
		time.Sleep(time.Second)
		if h, err := Inspect(bytes.NewReader(mustSeal(t, s, nil))); err != nil || h.Version.Counter != 2 {
			t.Errorf("header a second after the rotation = %v, %v; want version 2", h, err)
		}
		if got, err := newTestSealer(t, c, orders).Unseal(t.Context(), old, aad); err != nil || string(got) != "old" {
			t.Errorf("Unseal after the rotation = %q, %v; want \"old\"", got, err)
		}
		c.retired = 1
		_, err := newTestSealer(t, c, orders).Unseal(t.Context(), old, aad)
		var blob *BlobError
		var problem *api.Problem
		if !errors.As(err, &blob) || blob.Header.Version.Counter != 1 || !errors.As(err, &problem) || !strings.Contains(err.Error(), orders+", key seal, version 1.1") {
			t.Errorf("retired: %v", err)
		}
	})
}

// The cluster logs each key release, so a Sealer caches its keys instead of requesting one for each blob.
func TestKeysAreCached(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster("production")
		c.wait = make(chan struct{})
		s := newTestSealer(t, c, orders)
		var all sync.WaitGroup
		for range 20 {
			all.Go(func() {
				if blob := mustSeal(t, s, aad); !bytes.Equal(blob[:8], []byte(Magic)) {
					t.Errorf("blob = %x, want it to begin with Magic", blob)
				}
			})
		}
		synctest.Wait()
		gone, cancel := context.WithTimeout(t.Context(), time.Second/2) // within the lease of the first request
		defer cancel()
		if _, err := s.Seal(gone, nil, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Seal with a deadline while the cluster blocks = %v, want DeadlineExceeded", err)
		}
		close(c.wait)
		all.Wait()
		if _, err := s.Unseal(t.Context(), mustSeal(t, s, nil), aad); err != nil {
			t.Error(err)
		}
		if n := c.countRequests(); n != 1 {
			t.Errorf("%d key requests, want 1", n)
		}
		ring := s.keys.(*keyring)
		for i := range 3 * maxKeys { // versions that exist
			c.counter = uint64(i + 1)
			if _, err := ring.ForUnsealing(t.Context(), orders, api.Version{Generation: 1, Counter: c.counter, GenerationID: c.id}); err != nil {
				t.Fatal(err)
			}
		}
		if n := len(ring.cached); n > maxKeys {
			t.Errorf("%d keys in memory", n)
		}
		s.Close()
		if _, err := s.Seal(t.Context(), nil, nil); !errors.Is(err, ErrClosed) || len(ring.cached) != 0 {
			t.Errorf("closed: %v, %d keys", err, len(ring.cached))
		}
	})
}

func TestConfig(t *testing.T) {
	t.Parallel()
	c := newCluster("production")
	for name, cfg := range map[string]Config{
		"zero": {}, "no keys": {Constraints: []string{orders}}, "no constraint": {Keys: c}, "an empty one": {Keys: c, Constraints: []string{""}},
		"a negative SealOffline":  {Keys: c, Constraints: []string{orders}, SealOffline: -1},
		"SealOffline beyond Keep": {Keys: c, Constraints: []string{orders}, Keep: time.Minute, SealOffline: time.Hour},
		"a wrong one":             {Keys: c, Constraints: []string{orders, "S:1"}}, "a name with a space": {Keys: c, Constraints: []string{orders}, Name: "a b"},
	} {
		if _, err := New(cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: New = %v, want ErrConfig", name, err)
		}
	}
	if n := c.countRequests(); n != 0 {
		t.Errorf("the cluster was asked %d times", n)
	}
}

// Seal returns no blob if the key service's reply lacks a valid key.
func TestSealFailsOnReplyWithoutValidKey(t *testing.T) {
	t.Parallel()
	short, err := secret.New(make([]byte, 16))
	if err != nil {
		t.Fatal(err)
	}
	for name, k := range map[string]cannedKeys{"nothing": {}, "a short key": {short, api.KeyReply{ClusterID: api.ID{1}, Version: api.Version{Generation: 1, Counter: 1}}}} {
		if b, err := newTestSealer(t, k, orders).Seal(t.Context(), nil, nil); !errors.Is(err, blobkey.ErrNoKey) || b != nil {
			t.Errorf("%s: Seal = %x, %v; want blobkey.ErrNoKey", name, b, err)
		}
	}
}

type cannedKeys struct {
	key   secret.Key
	reply api.KeyReply
}

func (a cannedKeys) Key(context.Context, api.KeyRequest) (secret.Key, api.KeyReply, error) {
	return a.key, a.reply, nil
}

// vector is a known-answer test of the frozen blob format.
type vector struct {
	Key            string `json:"key"` // hex, as the other bytes
	Header         Header `json:"header"`
	Salt           string `json:"salt"`
	AdditionalData string `json:"additional_data"`
	Plaintext      int    `json:"plaintext_size"` // byte i is i XOR i>>8, cut to 8 bits
	Blob           string `json:"blob,omitempty"`
	SHA256         string `json:"blob_sha256"`
}

// vectorKeys gives the key of a vector.
type vectorKeys struct {
	t *testing.T
	v *vector
}

func (f vectorKeys) Key(_ context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	h := f.v.Header
	if req != (api.KeyRequest{Constraint: h.Constraint, Name: h.Name, Purpose: "aes-256", Version: h.Version}) {
		f.t.Errorf("asked for %+v", req)
	}
	key, err := secret.New(decodeHex(f.t, f.v.Key))
	return key, api.KeyReply{ClusterID: h.ClusterID, Version: h.Version}, err
}

func decodeHex(t *testing.T, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestVectors(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("testdata/v1.json")
	if err != nil {
		t.Fatal(err)
	}
	var list []vector
	if err := json.Unmarshal(raw, &list); err != nil {
		t.Fatal(err)
	}
	if len(list) != 3 {
		t.Fatalf("%d vectors", len(list))
	}
	for i := range list {
		v := &list[i]
		plain := makePlaintext(v.Plaintext)
		blob := sealVector(t, v, plain)
		sum := sha256.Sum256(blob)
		if got := hex.EncodeToString(sum[:]); got != v.SHA256 || (v.Blob != "" && v.Blob != hex.EncodeToString(blob)) {
			t.Errorf("vector %d: SHA-256 %s of %x", i, got, blob[:min(len(blob), 400)])
		}
		s, err := New(Config{Keys: vectorKeys{t, v}, Constraints: []string{v.Header.Constraint}, Name: v.Header.Name})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := s.Unseal(t.Context(), blob, decodeHex(t, v.AdditionalData)); err != nil || !bytes.Equal(got, plain) {
			t.Errorf("vector %d: %d bytes, %v", i, len(got), err)
		}
	}
}

// sealVector makes the blob of a vector, by the description in docs/reference/formats.md.
func sealVector(t *testing.T, v *vector, plain []byte) []byte {
	t.Helper()
	key, err := secret.New(decodeHex(t, v.Key))
	if err != nil {
		t.Fatal(err)
	}
	h := v.Header
	copy(h.salt[:], decodeHex(t, v.Salt))
	header := h.appendTo(nil)
	cached, err := blobkey.New(key, &api.KeyReply{ClusterID: h.ClusterID, Version: h.Version})
	if err != nil {
		t.Fatal(err)
	}
	box, err := newBox(cached, header, decodeHex(t, v.AdditionalData))
	if err != nil {
		t.Fatal(err)
	}
	return box.SealAll(header, plain)
}
