package seal

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/kds/api"
)

// wantRefused checks that Unseal and Reader reject a blob with the same error, and return no bytes that were not sealed.
func wantRefused(t *testing.T, s *Sealer, what string, blob, plain []byte, want error) {
	t.Helper()
	if got, err := s.Unseal(t.Context(), blob, aad); !errors.Is(err, want) || got != nil {
		t.Errorf("%s: %d bytes, %v; want %v", what, len(got), err, want)
	}
	r, err := s.Reader(t.Context(), bytes.NewReader(blob), aad)
	if err == nil {
		var got []byte
		if got, err = io.ReadAll(r); !bytes.HasPrefix(plain, got) {
			t.Errorf("%s: the stream gave what was not sealed", what)
		}
	}
	if !errors.Is(err, want) {
		t.Errorf("%s, as a stream: %v; want %v", what, err, want)
	}
}

// Blobs that the host has truncated, changed or mixed are rejected.
func TestChangedBlobs(t *testing.T) {
	t.Parallel()
	c := newCluster("production")
	s := newTestSealer(t, c, orders)
	plain := makePlaintext(3*stream.ChunkSize - 10)
	blob := mustSeal(t, s, plain)
	h, err := Inspect(bytes.NewReader(blob))
	if err != nil {
		t.Fatal(err)
	}
	const whole = stream.ChunkSize + stream.Overhead
	start := len(h.appendTo(nil))

	for name, at := range map[string]int{"after the header": start, "after a chunk": start + whole, "after two": start + 2*whole} {
		wantRefused(t, s, "cut "+name, blob[:at], plain, ErrCut)
	}
	wantRefused(t, s, "cut within a chunk", blob[:len(blob)-1], plain, ErrDamaged)
	for at := range start {
		wantRefused(t, s, "cut within the header", blob[:at], plain, ErrFormat)
	}
	for _, at := range []int{start - 1, start, start + whole, len(blob) - 1} { // the first offset is in the salt
		changed := slices.Clone(blob)
		changed[at] ^= 1
		wantRefused(t, s, "a changed byte", changed, plain, ErrDamaged)
	}
	other := mustSeal(t, s, plain)
	wantRefused(t, s, "the header of another blob", slices.Concat(other[:start], blob[start:]), plain, ErrDamaged)
	if _, err := s.Unseal(t.Context(), blob, []byte("row 8")); !errors.Is(err, ErrDamaged) {
		t.Errorf("the blob of another row: %v", err)
	}
}

// A blob's header names its key, and the host can change the header. That must not make a Sealer accept another party's data.
func TestBlobsOfOthers(t *testing.T) {
	t.Parallel()
	c := newCluster("production")
	s := newTestSealer(t, c, orders)
	blob := mustSeal(t, s, []byte("ours"))

	// An attacker can create a policy that allows both our build and theirs. The cluster would give us its keys.
	forged := mustSeal(t, newTestSealer(t, c, another), []byte("forged"))
	before := c.countRequests()
	wantRefused(t, s, "a policy of the host's", forged, nil, ErrForeign)
	if c.countRequests() != before {
		t.Error("the cluster was asked for the key of a policy that nobody here trusts")
	}
	if got, err := newTestSealer(t, c, orders, another).Unseal(t.Context(), forged, aad); err != nil || string(got) != "forged" {
		t.Errorf("a Sealer that trusts both policies opens %q, %v; want \"forged\"", got, err)
	}
	_, err := s.Unseal(t.Context(), forged, aad)
	if b, ok := errors.AsType[*BlobError](err); !ok || b.Header.Constraint != another || !strings.Contains(err.Error(), another) {
		t.Errorf("it does not say whose blob it is: %v", err)
	}

	wantRefused(t, newTestSealer(t, c, another, orders), "a blob under the header of another policy", changeHeader(t, blob, func(h *Header) { h.Constraint = another }), nil, ErrDamaged)
	wantRefused(t, s, "another name", changeHeader(t, blob, func(h *Header) { h.Name = "other" }), nil, ErrForeign)
	wantRefused(t, newTestSealer(t, newCluster("another"), orders), "another cluster", changeHeader(t, blob, func(h *Header) { h.Version.GenerationID = newCluster("another").id }), nil, ErrForeign)
	c.counter = 2
	wantRefused(t, s, "another version", changeHeader(t, blob, func(h *Header) { h.Version.Counter = 2 }), nil, ErrDamaged)
	c.denied = []string{orders}
	_, err = newTestSealer(t, c, orders).Unseal(t.Context(), blob, aad)
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodePolicyDenied {
		t.Errorf("Unseal by a revoked build = %v, want a policy denial", err)
	}
}

// changeHeader changes the header of a blob.
func changeHeader(t *testing.T, blob []byte, change func(*Header)) []byte {
	t.Helper()
	h, raw, err := readHeader(bytes.NewReader(blob))
	if err != nil {
		t.Fatal(err)
	}
	change(&h)
	return append(h.appendTo(nil), blob[len(raw):]...)
}

// Input that is not a blob is rejected before any large allocation or key request, and the error says what it may be.
func TestNoBlobs(t *testing.T) {
	t.Parallel()
	c := newCluster("production")
	s := newTestSealer(t, c, orders)
	huge := mustSeal(t, s, nil)
	huge[fixedSize-4], huge[fixedSize-3] = 0xff, 0xff
	zero := changeHeader(t, mustSeal(t, s, nil), func(h *Header) { h.Version.Counter = 0 })
	loose := changeHeader(t, mustSeal(t, s, nil), func(h *Header) { h.Constraint = "POLICY:" + strings.Repeat("0A", 32) })
	before := c.countRequests()
	// Each key is a text that the error must contain.
	for want, raw := range map[string][]byte{
		"it is empty":                  nil,
		"does not begin with CLVSEAL1": []byte("hello world"),
		"ecrypto.Unseal":               append([]byte{0, 2, 0, 0, 4, 0}, make([]byte, 600)...),
		"a later release":              []byte("CLVSEAL2 and so on"),
		"within its header":            []byte(Magic),
		"of 65535 bytes":               huge,
		"identify its key":             zero,
		"constraint is":                loose,
	} {
		if _, err := s.Unseal(t.Context(), raw, aad); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), want) {
			t.Errorf("want ErrFormat with %q, got %v", want, err)
		}
	}
	if c.countRequests() != before {
		t.Error("the cluster was asked")
	}
}

func FuzzUnseal(f *testing.F) {
	c := newCluster("production")
	s := newTestSealer(f, c, orders)
	blob := mustSeal(f, s, []byte("seed"))
	f.Add(blob)
	f.Add(blob[:len(blob)-1])
	f.Add([]byte(Magic))
	f.Fuzz(func(t *testing.T, raw []byte) {
		h, header, err := readHeader(bytes.NewReader(raw))
		if err == nil && (!bytes.Equal(h.appendTo(nil), header) || len(header) > MaxHeader) {
			t.Errorf("%x has two encodings", header)
		}
		if got, err := s.Unseal(t.Context(), raw, aad); err == nil && string(got) != "seed" { // each fuzzing process seals its own seed blob, so compare the plaintext
			t.Errorf("%x opened to %x", raw, got)
		}
	})
}
