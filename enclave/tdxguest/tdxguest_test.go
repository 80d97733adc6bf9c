package tdxguest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-tdx-guest/testing/testdata"

	"github.com/claviger/claviger/enclave"
)

func TestQuote(t *testing.T) {
	for name, c := range map[string]struct {
		fake *fake
		size int
	}{
		"version 4":          {&fake{version: 4}, headerSize + body10Size + 4 + 9},
		"version 5, TDX 1.0": {&fake{version: 5, bodySize: body10Size}, headerSize + 6 + body10Size + 4 + 9},
		"version 5, TDX 1.5": {&fake{version: 5, bodySize: body15Size}, headerSize + 6 + body15Size + 4 + 9},
		"padded": {&fake{version: 4, mangle: func(b []byte) []byte {
			return append(b, make([]byte, 100)...)
		}}, headerSize + body10Size + 4 + 9},
		"padded to the limit": {&fake{version: 4, mangle: func(b []byte) []byte {
			return append(b, make([]byte, maxQuote-len(b))...)
		}}, headerSize + body10Size + 4 + 9},
		"nothing signed": {&fake{version: 4, mangle: func(b []byte) []byte {
			b = b[:len(b)-9]
			return append(b[:len(b)-4], 0, 0, 0, 0)
		}}, headerSize + body10Size + 4},
	} {
		c.fake.provider = provider.Name
		tee := openFake(t, c.fake)
		quote, err := tee.Quote(t.Context(), [64]byte{5, 63: 6})
		if err != nil || len(quote) != c.size {
			t.Errorf("%s: %d bytes, %v; want %d", name, len(quote), err, c.size)
		}
		if tee.Kind() != enclave.TDX {
			t.Errorf("kind %q", tee.Kind())
		}
	}
}

func TestQuoteRefusesMalformed(t *testing.T) {
	end := headerSize + body10Size
	causes := map[string]string{"empty": "check qgsd", "by the module": "DICE", "instance id": "instance ids"}
	for name, mangle := range map[string]func(b []byte) []byte{
		"empty":          func([]byte) []byte { return nil },
		"header only":    func(b []byte) []byte { return b[:headerSize] },
		"truncated body": func(b []byte) []byte { return b[:end] },
		"truncated":      func(b []byte) []byte { return b[:len(b)-1] },
		"trailing":       func(b []byte) []byte { return append(b, 0, 1) },
		"version 3":      func(b []byte) []byte { b[0] = 3; return b },
		"SGX":            func(b []byte) []byte { b[4] = 0; return b },
		"signature size": func(b []byte) []byte { b[end+3] = 0xff; return b },
		"report data":    func(b []byte) []byte { b[headerSize+reportDataAt] ^= 1; return b },
		"oversized":      func(b []byte) []byte { return append(b, make([]byte, maxQuote+1-len(b))...) },
		"version 5 body": func(b []byte) []byte { b[0] = 5; return b },
		"by the module":  func([]byte) []byte { return append([]byte{0xd8, 0x3d, 0xd2, 0x84}, make([]byte, 100<<10)...) },
		"instance id": func(b []byte) []byte {
			b[0] = 5
			binary.LittleEndian.PutUint16(b[headerSize:], 4)
			binary.LittleEndian.PutUint32(b[headerSize+2:], bodyExSize)
			return b
		},
	} {
		tee := openFake(t, &fake{provider: provider.Name, mangle: mangle})
		if quote, err := tee.Quote(t.Context(), [64]byte{1}); !errors.Is(err, ErrQuote) || quote != nil {
			t.Errorf("%s: %d bytes, %v; want ErrQuote", name, len(quote), err)
		} else if cause := causes[name]; !strings.Contains(err.Error(), cause) {
			t.Errorf("%s: the error does not name the cause, %s: %v", name, cause, err)
		}
	}
}

// A quote from real hardware passes for the data it was made over, and for no other: the host cannot replay one.
func TestRealQuote(t *testing.T) {
	raw := testdata.RawQuote // a real quote, followed by text that its authors put there for tests like this one
	signature := binary.LittleEndian.Uint32(raw[headerSize+body10Size:])
	real := raw[:headerSize+body10Size+4+int(signature)]
	var data [64]byte
	copy(data[:], raw[headerSize+reportDataAt:])

	out := real
	tee := openFake(t, &fake{provider: provider.Name, identity: real[headerSize+identityInQuote:][:identitySize], mangle: func([]byte) []byte { return bytes.Clone(out) }})
	if quote, err := tee.Quote(t.Context(), data); err != nil || !bytes.Equal(quote, real) {
		t.Fatalf("%d bytes, %v", len(quote), err)
	}
	data[0] ^= 1
	if _, err := tee.Quote(t.Context(), data); !errors.Is(err, ErrQuote) {
		t.Errorf("a replayed quote passes: %v", err)
	}
	data[0] ^= 1
	out = raw
	if len(raw) == len(real) {
		t.Fatal("the test data has nothing behind the quote any more")
	}
	if _, err := tee.Quote(t.Context(), data); !errors.Is(err, ErrQuote) {
		t.Errorf("text behind the quote passes: %v", err)
	}
}

// The host returns a genuine quote with the right report data, but from its own TD. Quote must notice a difference in any attribute or
// measurement register.
func TestQuoteOfAnotherTD(t *testing.T) {
	for _, version := range []uint16{4, 5} {
		for at := 0; at < identitySize; at += 8 {
			f := &fake{provider: provider.Name, version: version, identity: bytes.Clone(identity)}
			f.identity[at] ^= 1
			if quote, err := openFake(t, f).Quote(t.Context(), [64]byte{1}); !errors.Is(err, ErrOtherTD) || quote != nil {
				t.Errorf("version %d, another byte %d: %v", version, at, err)
			}
		}
	}
}

// Quote retries if a program extends RTMR3 meanwhile. The retries must not make it accept a quote of another TD.
func TestQuoteWhileRegistersAreExtended(t *testing.T) {
	for extends := range maxQuoteAttempts {
		f := &fake{provider: provider.Name, extends: extends}
		quote, err := openFake(t, f).Quote(t.Context(), [64]byte{1})
		if err != nil || quote[headerSize+identityInQuote+rtmr3] != identity[rtmr3]+f.rtmr3 || f.made != extends+1 {
			t.Errorf("extended during %d quotes: %d quotes, %v", extends, f.made, err)
		}
	}
	f := &fake{provider: provider.Name, extends: 1 << 20}
	if quote, err := openFake(t, f).Quote(t.Context(), [64]byte{1}); !errors.Is(err, errNoMatchingQuote) || quote != nil || f.made != maxQuoteAttempts {
		t.Errorf("extended without end: %v after %d quotes", err, f.made)
	}
	other := bytes.Clone(identity)
	other[16] ^= 1 // MRTD
	f = &fake{provider: provider.Name, extends: 1, identity: other}
	if quote, err := openFake(t, f).Quote(t.Context(), [64]byte{1}); !errors.Is(err, ErrOtherTD) || quote != nil {
		t.Errorf("a quote of another TD: %v", err)
	}
}

func TestErrorsAndZeroValue(t *testing.T) {
	f := newFakeGuest()
	f.errs = []error{syscall.ENOMEM}
	tee := openFake(t, f)
	if quote, err := tee.Quote(t.Context(), [64]byte{}); !errors.Is(err, syscall.ENOMEM) || quote != nil {
		t.Errorf("kernel error: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := tee.Quote(ctx, [64]byte{}); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
	for _, zero := range []*TEE{nil, {}} {
		if _, err := zero.Quote(t.Context(), [64]byte{}); !errors.Is(err, enclave.ErrUnsupported) {
			t.Errorf("zero TEE: %v", err)
		}
	}
}

func TestNoSealingKey(t *testing.T) {
	tee := openFake(t, newFakeGuest())
	if key, err := tee.SealingKey(t.Context(), "x"); !errors.Is(err, enclave.ErrUnsupported) || !key.IsZero() {
		t.Errorf("SealingKey: %v, want ErrUnsupported", err)
	}
	if _, err := tee.SealingKey(t.Context(), ""); !errors.Is(err, enclave.ErrLabel) {
		t.Errorf("empty label: %v", err)
	}
}

func TestOpenHereRefuses(t *testing.T) {
	tee, err := Open()
	if err == nil {
		t.Skip("this test process runs inside a TD")
	}
	if tee != nil || !errors.Is(err, enclave.ErrUnsupported) || !strings.Contains(err.Error(), "tdx_guest") {
		t.Errorf("Open: %v, want ErrUnsupported and what to do", err)
	}
}

// FuzzCheck checks that an accepted quote is the input without its zero padding, and is accepted again unchanged.
func FuzzCheck(f *testing.F) {
	for _, p := range []*fake{{version: 4, bodySize: body10Size}, {version: 5, bodySize: body10Size}, {version: 5, bodySize: body15Size}} {
		good := p.quoteOver([64]byte{})
		f.Add(good)
		f.Add(append(good, 0, 0))
		f.Add(good[:len(good)-1])
	}
	f.Add(testdata.RawQuote)
	f.Fuzz(func(t *testing.T, raw []byte) {
		quote, err := extractQuote(raw, [64]byte{})
		if err != nil {
			if quote != nil {
				t.Fatal("bytes beside an error")
			}
			return
		}
		if rest := raw[len(quote):]; !bytes.HasPrefix(raw, quote) || !bytes.Equal(rest, make([]byte, len(rest))) {
			t.Fatal("not the quote that came in")
		}
		if again, err := extractQuote(quote, [64]byte{}); err != nil || !bytes.Equal(again, quote) {
			t.Fatalf("does not pass again: %v", err)
		}
	})
}
