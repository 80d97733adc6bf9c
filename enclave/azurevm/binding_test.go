package azurevm

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
)

func (v *vm) bindingTEE(t *testing.T) *TEE {
	t.Helper()
	tee, err := Open(Config{Kernel: v, Services: v, BoundReport: true})
	if err != nil {
		t.Fatal(err)
	}
	return tee
}

// isBound makes a quote, verifies it, and reports whether its report is bound.
func (v *vm) isBound(t *testing.T, tee *TEE, reportData [64]byte) bool {
	t.Helper()
	raw, err := tee.Quote(t.Context(), reportData)
	if err != nil {
		t.Fatal(err)
	}
	return v.verifyEvidence(t, raw).Azure.BoundReport
}

// forBothVendors runs a test in fake time, on a VM of each kind.
func forBothVendors(t *testing.T, test func(t *testing.T, v *vm)) {
	t.Parallel()
	for _, kind := range []attest.TEE{attest.AzureSNP, attest.AzureTDX} {
		t.Run(string(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newVM(t, kind)) })
		})
	}
}

// With BoundReport, each quote waits for a new hardware report that is bound to its report data.
func TestBoundReports(t *testing.T) {
	forBothVendors(t, func(t *testing.T, v *vm) {
		asked := 0
		v.service = func(r *http.Request) (any, error) {
			asked++
			return v.serveAsAzure(r)
		}
		tee, begun := v.bindingTEE(t), time.Now()
		for n := range byte(3) {
			if !v.isBound(t, tee, [64]byte{n}) {
				t.Errorf("quote %d has an old report", n)
			}
		}
		want := map[bool]int{true: 1, false: 3}[v.state.SNP != nil] // one certificate, or a TD quote for each report
		if took := time.Since(begun); took != 3*reportInterval || asked != want {
			t.Errorf("three quotes took %v, and %d requests to the host", took, asked)
		}

		// A program without BoundReport uses the last report. It neither waits nor writes to the index, and its evidence is not bound.
		other, written := v.openTEE(t), string(v.userData)
		begun = time.Now()
		if v.isBound(t, other, [64]byte{9}) || time.Since(begun) != 0 || string(v.userData) != written {
			t.Error("a report for other data counts as bound, or the program has asked for a new one")
		}
	})
}

// Other programs in the VM can overwrite the user data, or cause a new report in the middle of a read. Quote must retry until it has a whole
// report for its own data.
func TestBindingBesideOtherPrograms(t *testing.T) {
	forBothVendors(t, func(t *testing.T, v *vm) {
		tee := v.bindingTEE(t)
		lost := 0
		v.onRead = func(offset int) {
			if offset == 0 && lost < 2 {
				lost++
				v.userData[0]++
			}
		}
		if !v.isBound(t, tee, [64]byte{1}) || lost != 2 {
			t.Errorf("after %d lost tries the report is not bound", lost)
		}

		// The report is renewed between two pieces: its beginning is old, and its end has the right user data.
		v.renewed = time.Now().Add(time.Second)
		v.onRead = func(offset int) {
			if offset == nvChunk {
				v.onRead, v.renewed = nil, time.Time{}
				v.renewIfDue()
			}
		}
		if !v.isBound(t, tee, [64]byte{2}) {
			t.Error("after a torn read the report is not bound")
		}
	})
}

func TestNoBoundReport(t *testing.T) {
	forBothVendors(t, func(t *testing.T, v *vm) {
		tee := v.bindingTEE(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := tee.Quote(ctx, [64]byte{1}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a caller that cannot wait: %v", err)
		}
		v.renew = nil
		if raw, err := tee.Quote(t.Context(), [64]byte{1}); !errors.Is(err, errUnbound) || raw != nil {
			t.Errorf("a paravisor that renews no report: %v", err)
		}
		v.userData = make([]byte, 32)
		if _, err := tee.Quote(t.Context(), [64]byte{1}); err == nil || !strings.Contains(err.Error(), "tpm2_nvundefine 0x1400002") {
			t.Errorf("another program's smaller index: %v", err)
		}
	})
}

// The host's service returns certificates or a TD quote that belong to another report. Such a response is never cached, and never replaces a
// good one.
func TestWrongAnswerIsNotKept(t *testing.T) {
	forBothVendors(t, func(t *testing.T, v *vm) {
		ak, err := v.pki.AK()
		if err != nil {
			t.Fatal(err)
		}
		state := v.state
		state.UserData[0] = 1
		other, err := v.newPlatform(t, "other").Paravisor(state, &ak.PublicKey)
		if err != nil {
			t.Fatal(err)
		}
		changes := []func(*vm){func(w *vm) { w.paravisor.Leaf, w.paravisor.TDQuote = other.Leaf, other.TDQuote }}
		if v.state.SNP != nil {
			changes = append(changes, func(w *vm) { w.paravisor.Issuer = other.Leaf })
		}
		for _, change := range changes {
			wrong := func(r *http.Request) (any, error) {
				w := *v
				change(&w)
				return w.serveAsAzure(r)
			}
			tee := v.openTEE(t)
			v.service = wrong
			if _, err := tee.Quote(t.Context(), [64]byte{}); !errors.Is(err, errOtherReport) {
				t.Errorf("the first answer is wrong: %v", err)
			}
			v.service = nil
			v.isBound(t, tee, [64]byte{}) // it verifies at once
			v.service = wrong
			tee.config.Clock = func() time.Time { return time.Now().Add(2 * hardwareEvidenceTTL) }
			v.isBound(t, tee, [64]byte{}) // the cached good answer stays in use
		}
	})
}
