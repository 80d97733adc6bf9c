package ego

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/oereport"
	"github.com/claviger/claviger/internal/threads"
)

// fakeRuntime is a runtime that hands out what it is given.
type fakeRuntime struct {
	key           []byte
	keyErr        error
	mangle        func(report []byte) []byte
	repErr        error
	gotReportData []byte            // the report data it was called with
	self          func(body []byte) // changes the report on this enclave
	selfErr       error
}

var errRuntime = errors.New("OE_PLATFORM_ERROR")

func goodKey() []byte { return []byte("0123456789abcdef") }

func (f *fakeRuntime) UniqueSealKey() ([]byte, error) { return bytes.Clone(f.key), f.keyErr }

func (f *fakeRuntime) LocalReport() ([]byte, error) {
	report := make([]byte, oereport.HeaderSize+localReportSize)
	if f.self != nil {
		f.self(report[oereport.HeaderSize:])
	}
	return report, f.selfErr
}

// RemoteReport builds what Open Enclave returns: its header, then a quote with 7 bytes of signature data.
func (f *fakeRuntime) RemoteReport(reportData []byte) ([]byte, error) {
	f.gotReportData = reportData
	quote := make([]byte, signatureSizeAt+4+7)
	binary.LittleEndian.PutUint16(quote, quoteVersion)
	copy(quote[reportDataAt:], reportData)
	binary.LittleEndian.PutUint32(quote[signatureSizeAt:], 7)
	report := oereport.Append(nil, quote)
	if f.mangle != nil {
		report = f.mangle(report)
	}
	return report, f.repErr
}

func openFake(t *testing.T, f *fakeRuntime) *TEE {
	t.Helper()
	tee, err := open(f)
	if err != nil {
		t.Fatal(err)
	}
	return tee
}

func TestQuoteStripsHeader(t *testing.T) {
	f := &fakeRuntime{key: goodKey()}
	tee := openFake(t, f)
	data := [64]byte{1, 2, 3, 63: 9}
	quote, err := tee.Quote(t.Context(), data)
	if err != nil {
		t.Fatal(err)
	}
	if len(quote) != signatureSizeAt+4+7 || binary.LittleEndian.Uint16(quote) != 3 || !bytes.Equal(f.gotReportData, data[:]) {
		t.Errorf("quote of %d bytes, version %d", len(quote), binary.LittleEndian.Uint16(quote))
	}
	if tee.Kind() != enclave.SGX {
		t.Errorf("kind %q", tee.Kind())
	}
}

// resizeReportTo makes a whole report of n bytes: signature data of another length, or less than a quote.
func resizeReportTo(n int) func([]byte) []byte {
	return func(b []byte) []byte {
		quote := append(bytes.Clone(b[oereport.HeaderSize:]), make([]byte, max(0, n-len(b)))...)[:n-oereport.HeaderSize]
		if rest := len(quote) - signatureSizeAt - 4; rest >= 0 {
			binary.LittleEndian.PutUint32(quote[signatureSizeAt:], uint32(rest))
		}
		return oereport.Append(nil, quote)
	}
}

func TestReportSizes(t *testing.T) {
	for n, ok := range map[int]bool{
		oereport.HeaderSize + 10: false, smallestReport - 1: false, smallestReport: true, maxReport: true, maxReport + 1: false,
	} {
		tee := openFake(t, &fakeRuntime{key: goodKey(), mangle: resizeReportTo(n)})
		quote, err := tee.Quote(t.Context(), [64]byte{63: 7})
		switch {
		case (err == nil) != ok:
			t.Errorf("a report of %d bytes: error %v, want success: %t", n, err, ok)
		case ok && len(quote) != n-oereport.HeaderSize:
			t.Errorf("a report of %d bytes gave a quote of %d bytes, want %d", n, len(quote), n-oereport.HeaderSize)
		case !ok && !errors.Is(err, ErrReport):
			t.Errorf("a report of %d bytes: %v, want ErrReport", n, err)
		}
	}
}

func TestQuoteRefusesMalformedReports(t *testing.T) {
	for name, mangle := range map[string]func(b []byte) []byte{
		"empty":           func([]byte) []byte { return nil },
		"header only":     func(b []byte) []byte { return b[:oereport.HeaderSize] },
		"truncated":       func(b []byte) []byte { return b[:len(b)-1] },
		"trailing byte":   func(b []byte) []byte { return append(b, 0) },
		"header version":  func(b []byte) []byte { b[0] = 2; return b },
		"local report":    func(b []byte) []byte { b[4] = 1; return b },
		"size too small":  func(b []byte) []byte { b[8]--; return b },
		"size too large":  func(b []byte) []byte { b[15] = 0xff; return b },
		"no header":       func(b []byte) []byte { return b[oereport.HeaderSize:] },
		"quote version 4": func(b []byte) []byte { b[oereport.HeaderSize] = 4; return b },
		"signature size":  func(b []byte) []byte { b[oereport.HeaderSize+signatureSizeAt]--; return b },
		"report data":     func(b []byte) []byte { b[oereport.HeaderSize+reportDataAt+63] ^= 1; return b },
		"oversized":       func(b []byte) []byte { return append(b, make([]byte, maxReport)...) },
		"quote padded": func(b []byte) []byte {
			b = append(b, 0)
			binary.LittleEndian.PutUint64(b[8:], uint64(len(b)-oereport.HeaderSize))
			return b
		},
	} {
		tee := openFake(t, &fakeRuntime{key: goodKey(), mangle: mangle})
		if quote, err := tee.Quote(t.Context(), [64]byte{63: 7}); !errors.Is(err, ErrReport) || quote != nil {
			t.Errorf("%s: %d bytes, %v; want ErrReport", name, len(quote), err)
		}
	}
}

// The host returns a genuine quote with the right report data, but from its own enclave. Quote must notice a difference in any field of the
// identity. The numbers are the fields' offsets in an SGX report.
func TestQuoteOfAnotherEnclave(t *testing.T) {
	for name, at := range map[string]int{"debug": 48, "code": 64, "signer": 128, "product": 256, "version": 258} {
		f := &fakeRuntime{key: goodKey(), self: func(body []byte) { body[at] ^= 2 }}
		if quote, err := openFake(t, f).Quote(t.Context(), [64]byte{1}); !errors.Is(err, ErrOtherEnclave) || quote != nil {
			t.Errorf("another %s: %v", name, err)
		}
	}
	if quote, err := openFake(t, &fakeRuntime{key: goodKey(), selfErr: errRuntime}).Quote(t.Context(), [64]byte{1}); !errors.Is(err, errRuntime) || quote != nil {
		t.Errorf("no report on itself: %v", err)
	}
}

func TestRuntimeErrorsPass(t *testing.T) {
	tee := openFake(t, &fakeRuntime{key: goodKey(), repErr: errRuntime})
	if quote, err := tee.Quote(t.Context(), [64]byte{}); !errors.Is(err, errRuntime) || quote != nil {
		t.Errorf("quote: %v", err)
	}
	if tee, err := open(&fakeRuntime{keyErr: errRuntime}); !errors.Is(err, errRuntime) || tee != nil {
		t.Errorf("open: %v", err)
	}
}

// EGo hands out zeroes in simulation mode: a store sealed under them would be open to everybody.
func TestZeroSealKeyRefused(t *testing.T) {
	if tee, err := open(&fakeRuntime{key: make([]byte, 16)}); !errors.Is(err, ErrSimulation) || tee != nil {
		t.Errorf("open: %v, want ErrSimulation", err)
	}
	f := &fakeRuntime{key: goodKey()}
	tee := openFake(t, f)
	f.key = make([]byte, 16)
	if key, err := tee.SealingKey(t.Context(), "x"); !errors.Is(err, ErrSimulation) || !key.IsZero() {
		t.Errorf("SealingKey: %v, want ErrSimulation", err)
	}
	for _, n := range []int{0, 15, 17, 32} {
		if tee, err := open(&fakeRuntime{key: bytes.Repeat([]byte{1}, n)}); !errors.Is(err, ErrSealKey) || tee != nil {
			t.Errorf("key of %d bytes: %v, want ErrSealKey", n, err)
		}
	}
}

func TestSealingKey(t *testing.T) {
	f := &fakeRuntime{key: goodKey()}
	tee := openFake(t, f)
	a, err := tee.SealingKey(t.Context(), "a")
	if err != nil || a.Len() != enclave.SealingKeySize {
		t.Fatalf("%d bytes, %v", a.Len(), err)
	}
	if again, _ := tee.SealingKey(t.Context(), "a"); !again.Equal(a) {
		t.Error("the key is not stable")
	}
	if b, _ := tee.SealingKey(t.Context(), "b"); b.IsZero() || b.Equal(a) {
		t.Error("labels share a key")
	}
	f.key[0] ^= 1
	if other, _ := tee.SealingKey(t.Context(), "a"); other.IsZero() || other.Equal(a) {
		t.Error("another machine gets the same key")
	}
	for _, label := range []string{"", strings.Repeat("x", enclave.MaxLabel+1)} {
		if key, err := tee.SealingKey(t.Context(), label); !errors.Is(err, enclave.ErrLabel) || !key.IsZero() {
			t.Errorf("label of %d bytes: %v", len(label), err)
		}
	}
	if _, err := tee.SealingKey(t.Context(), strings.Repeat("x", enclave.MaxLabel)); err != nil {
		t.Errorf("longest label: %v", err)
	}
}

func TestContextAndZeroValue(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	tee := openFake(t, &fakeRuntime{key: goodKey()})
	if _, err := tee.Quote(ctx, [64]byte{}); !errors.Is(err, context.Canceled) {
		t.Errorf("Quote: %v", err)
	}
	if _, err := tee.SealingKey(ctx, "x"); !errors.Is(err, context.Canceled) {
		t.Errorf("SealingKey: %v", err)
	}
	for _, tee := range []*TEE{nil, {}} {
		if _, err := tee.Quote(t.Context(), [64]byte{}); !errors.Is(err, enclave.ErrUnsupported) {
			t.Errorf("zero TEE quotes: %v", err)
		}
		if key, err := tee.SealingKey(t.Context(), "x"); !errors.Is(err, enclave.ErrUnsupported) || !key.IsZero() {
			t.Errorf("zero TEE seals: %v", err)
		}
	}
}

// Off SGX hardware Open must fail with and without the tag, and say what to do.
func TestOpenHereRefuses(t *testing.T) {
	tee, err := Open()
	if err == nil {
		t.Skip("this test process runs inside an EGo enclave")
	}
	if tee != nil || (!errors.Is(err, enclave.ErrUnsupported) && !errors.Is(err, ErrSimulation)) {
		t.Errorf("Open: %v, want ErrUnsupported or ErrSimulation", err)
	}
	if !strings.Contains(err.Error(), "ego run") || strings.Contains(fmt.Sprint(err), "0123456789abcdef") {
		t.Errorf("the error does not say what to do: %v", err)
	}
}

func TestIdentityOf(t *testing.T) {
	m, err := sim.NewWorld([32]byte{1}, nil).Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	for _, debug := range []bool{false, true} {
		image := sim.Image{Kind: enclave.SGX, Name: "app", Version: "1", Signer: "acme", ProdID: 7, SVN: 2, Debug: debug}
		tee, err := m.Launch(image)
		if err != nil {
			t.Fatal(err)
		}
		quote, err := tee.Quote(t.Context(), [64]byte{})
		if err != nil {
			t.Fatal(err)
		}
		q, err := attest.Parse(quote)
		if err != nil {
			t.Fatal(err)
		}
		r := q.SGX().Report
		got := identityOf(quote[quoteHeaderSize:])
		if want := (identity{got.attributes, r.MREnclave, r.MRSigner, 7, 2}); got != want || got.attributes[0]&2 != 0 != debug {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}

// FuzzStrip checks that an accepted quote is exactly the input without its header, and binds the report data.
func FuzzStrip(f *testing.F) {
	good, err := (&fakeRuntime{}).RemoteReport(make([]byte, 64))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(good[:len(good)-1])
	f.Add(good[oereport.HeaderSize:])
	f.Add([]byte(nil))
	f.Fuzz(func(t *testing.T, report []byte) {
		quote, err := extractQuote(report, [64]byte{})
		if err != nil {
			if quote != nil {
				t.Fatal("bytes beside an error")
			}
			return
		}
		if !bytes.Equal(quote, report[oereport.HeaderSize:]) || !bytes.Equal(quote[reportDataAt:][:64], make([]byte, 64)) {
			t.Fatal("not the quote that came in")
		}
	})
}

// With 'ego marblerun', the host chooses the enclave's environment and files, including the final value of the marker.
// So open must refuse whenever the marker EDG_EGO_PREMAIN is set, whatever its value.
func TestOpenRefusesMarbleStart(t *testing.T) {
	if _, err := open(&fakeRuntime{key: goodKey()}); err != nil {
		t.Fatalf("an ordinary start: %v", err)
	}
	for _, value := range []string{"1", "0", ""} {
		t.Setenv("EDG_EGO_PREMAIN", value)
		if _, err := open(&fakeRuntime{key: goodKey()}); !errors.Is(err, ErrMarbleRun) {
			t.Errorf("open with the marker %q: %v, want ErrMarbleRun", value, err)
		}
	}
}

// retryingHost stands for Intel's quote provider without a PCCS. With its default settings, it fails after a minute.
type retryingHost struct{ fakeRuntime }

func (*retryingHost) RemoteReport([]byte) ([]byte, error) {
	time.Sleep(time.Minute) // in fake time
	return nil, errRuntime
}

// 'cluster apply' waits 45 seconds for a machine, so the error that names the cause must come earlier.
func TestQuoteEndsWithItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // until the abandoned calls have ended
		tee, err := open(&retryingHost{fakeRuntime{key: goodKey()}})
		if err != nil {
			t.Fatal(err)
		}
		for range 2 * threads.Holding {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			begun := time.Now()
			_, err := tee.Quote(ctx, [64]byte{})
			cancel()
			if took := time.Since(begun); took != time.Second {
				t.Fatalf("Quote returned after %v, want 1s", took)
			}
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "PCCS") {
				t.Fatalf("the error is %v, want an exceeded deadline that names the PCCS", err)
			}
		}
		if maxPendingQuotes >= threads.Holding {
			t.Error("abandoned quotes can take all threads that may block on the host")
		}
	})
}

// EGo reports the same error for a server that is not registered with Intel as for the other causes.
func TestFailedQuoteNamesTheUsualCauses(t *testing.T) {
	_, err := openFake(t, &fakeRuntime{key: goodKey(), repErr: errRuntime}).Quote(t.Context(), [64]byte{})
	for _, want := range []string{"registered with Intel", "PCCS", "sgx_prv", "journalctl -u clavigerd"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want one with %q", err, want)
		}
	}
}
