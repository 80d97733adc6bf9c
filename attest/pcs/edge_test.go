package pcs

import (
	"bytes"
	"encoding/pem"
	"errors"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/threads/threadstest"
)

// The text of an error includes the fields that are set, without separators for those that are not.
func TestErrorText(t *testing.T) {
	t.Parallel()
	for want, e := range map[string]*Error{
		"pcs: service failed":                    {Err: ErrServer},
		"pcs: service failed; fetch again later": {Err: ErrServer, Attempts: 1, Hint: "fetch again later"},
		"pcs: service failed (TCB info): GET https://x/tcb: status 500, 2 attempts, request 7; fetch again later": {
			Err: ErrServer, Part: "TCB info", URL: "https://x/tcb", Status: 500, Attempts: 2, RequestID: "7", Hint: "fetch again later",
		},
		"pcs: file is corrupt: a.json": {Err: ErrCorrupt, Path: "a.json"},
	} {
		if e.Error() != want {
			t.Errorf("%q, want %q", e, want)
		}
	}
	// Without a reason or Retry-After from the service, the error mentions neither.
	silent := (&Error{Status: http.StatusTooManyRequests}).setStatusCause(http.Header{}, time.Time{})
	if silent.Err != ErrRateLimited || strings.Contains(silent.Hint, "asks to wait") {
		t.Errorf("bare status 429: got %v, want ErrRateLimited without a waiting time", silent)
	}
}

// TestSanitize: all of visible ASCII stays, and nothing else.
func TestSanitize(t *testing.T) {
	t.Parallel()
	if got := sanitize(" !}~\x1f\x7f", 6); got != " !}~??" {
		t.Errorf("sanitize = %q, want only the two control characters replaced", got)
	}
}

// Input of exactly a size limit is accepted, and larger input is refused.
func TestLimits(t *testing.T) {
	t.Parallel()
	for text, ok := range map[string]bool{
		strings.Repeat("k", maxAPIKey): true, strings.Repeat("k", maxAPIKey+1): false, "!~": true, "!\x7f": false, "! ": false,
	} {
		if key, err := NewAPIKey(text); (err == nil) != ok || key.IsZero() == ok {
			t.Errorf("key of %d characters: %v", len(text), err)
		}
	}
	block := func(size int) []byte {
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: make([]byte, size)})
	}
	two := func(size int) []byte { return append(block(6001), block(size)...) }
	const size = 6013 // of the second certificate, so that both together have exactly as many bytes as a chain may have
	if n := len(two(size)); n != attest.MaxSigningChain {
		t.Fatalf("a chain of %d bytes", n)
	}
	for _, tc := range []struct {
		size int
		want error
	}{{size, nil}, {size + 3, ErrTooLarge}} {
		if out, err := canonicalChain(two(tc.size)); !errors.Is(err, tc.want) || (out == nil) != (err != nil) {
			t.Errorf("chain of %d bytes: %v", len(two(tc.size)), err)
		}
	}
	for pad, want := range map[int]error{maxChainHeader: nil, maxChainHeader + 1: ErrTooLarge} {
		header := string(two(100))
		header += strings.Repeat("\n", pad-len(header))
		if _, err := decodeChain(header); !errors.Is(err, want) {
			t.Errorf("header of %d bytes: %v", len(header), err)
		}
	}
	list := append([]byte{0x30, 0x83}, make([]byte, attest.MaxCRL-2)...)
	if got, err := decodeCRL(list); err != nil || !bytes.Equal(got, list) {
		t.Errorf("list of %d bytes: %v", len(list), err)
	}
	if got, err := decodeCRL([]byte("0")); !errors.Is(err, ErrContent) || got != nil {
		t.Errorf("one byte: %v", err)
	}
	if err := (Request{TEE: attest.SGX, CA: PlatformCA, Evaluation: 1<<31 - 1}).Check(); err != nil {
		t.Error(err)
	}
}

// TestRedirectsAreLimited: three are followed, to the same scheme, host and port.
func TestRedirectsAreLimited(t *testing.T) {
	t.Parallel()
	request := func(text string) *http.Request {
		u, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		return &http.Request{URL: u}
	}
	first := request("https://pcs.test/a")
	for name, tc := range map[string]struct {
		to     string
		before int
		ok     bool
	}{
		"the third": {"https://pcs.test/b", 3, true}, "the fourth": {"https://pcs.test/b", 4, false}, "another host": {"https://other.test/a", 1, false},
		"another port": {"https://pcs.test:1/a", 1, false}, "another scheme": {"http://pcs.test/a", 1, false},
	} {
		via := make([]*http.Request, tc.before)
		for i := range via {
			via[i] = first
		}
		err := checkRedirect(request(tc.to), via)
		if (err == nil) != tc.ok {
			t.Errorf("redirect, %s: error = %v, want success: %t", name, err, tc.ok)
		}
		if err != nil && !errors.Is(err, ErrRedirect) {
			t.Errorf("redirect, %s: got %v, want ErrRedirect", name, err)
		}
	}
}

// A full cache evicts its oldest cached failure, or its oldest set if it has no failure. It never evicts the entry being added.
func TestEviction(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	request := func(i int) Request {
		return Request{TEE: attest.SGX, CA: PlatformCA, FMSPC: [6]byte{byte(i >> 8), byte(i)}}
	}
	for name, tc := range map[string]struct {
		failures []int
		gone     int
	}{
		"sets alone":   {nil, 0},
		"one failure":  {[]int{70}, 70},
		"two failures": {[]int{70, 50}, 50},
	} {
		for range 20 { // maps are walked in another order each time
			s := &Source{entries: map[Request]*entry{}}
			for i := range maxEntries {
				s.putEntry(request(i), &entry{set: new(Set), lastUsed: start.Add(time.Duration(i) * time.Second)})
			}
			if len(s.entries) != maxEntries {
				t.Fatalf("%d entries", len(s.entries))
			}
			for _, i := range tc.failures {
				s.entries[request(i)].set = nil
			}
			s.putEntry(request(maxEntries), &entry{lastUsed: start.AddDate(-1, 0, 0)})
			if _, kept := s.entries[request(maxEntries)]; !kept || len(s.entries) != maxEntries || s.entries[request(tc.gone)] != nil {
				t.Fatalf("%s: %d entries, the new one is kept: %v, number %d: %v", name, len(s.entries), kept, tc.gone, s.entries[request(tc.gone)])
			}
		}
	}
}

// Many new platforms at once cause as many file operations, so these count against the shared limit on threads.
func TestFilesWaitForThreads(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	threadstest.Bounded(t, "writing", func() error { return writeFile(name, []byte("x"), time.Now()) })
	threadstest.Bounded(t, "reading", func() error { _, _, err := readFile(name, 1); return err })
}
