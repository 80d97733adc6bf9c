package attest_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-tdx-guest/verify"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
)

// scenario is one way of verifying, ready to run. Each call of run does one operation on one core.
type scenario struct {
	name string
	unit float64 // number of unavoidable signature checks, the denominator of the ratio; 0 for none
	run  func() error
}

// platforms is the number of platforms that the new-platform scenarios cycle through. It exceeds the size of their caches.
const platforms = 32

// buildScenarios builds the scenarios that the benchmarks compare. The evidence is simulated, with Intel's formats and sizes.
func buildScenarios(b *testing.B) []scenario {
	b.Helper()
	list := []scenario{{"p256", 1, rawP256(b)}}
	w := newIntelFixture(b, 1)
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		collateral := w.issueCollateral(b, tee, simpki.DefaultFMSPC)
		quotes := make([][]byte, platforms)
		for i := range quotes {
			quotes[i] = quoteOf(b, w.newMachine(b, simpki.PlatformConfig{Name: fmt.Sprint("m", i)}), tee)
		}
		list = append(list,
			scenario{string(tee) + "/cold", 9, w.prepareColdRun(b, quotes, collateral)},
			scenario{string(tee) + "/warm-collateral", 3, w.newPlatforms(b, quotes, collateral)},
			scenario{string(tee) + "/warm-platform", 1, w.prepareWarmRun(b, quotes[0], collateral, attest.Caches{Quotes: -1})},
			scenario{string(tee) + "/warm-quote", 0, w.prepareWarmRun(b, quotes[0], collateral, attest.Caches{})},
		)
		if tee == attest.TDX {
			list = append(list,
				scenario{"tdx/go-tdx-guest", 0, w.prepareGoTDXGuestRun(b, quotes[0], collateral, false)},
				scenario{"tdx/go-tdx-guest-crl", 0, w.prepareGoTDXGuestRun(b, quotes[0], collateral, true)},
			)
		}
	}
	return list
}

// rawP256 is the baseline: one signature check by crypto/ecdsa over the hash of a report.
func rawP256(b *testing.B) func() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		b.Fatal(err)
	}
	digest := sha256.Sum256(nil)
	signature, err := ecdsa.SignASN1(rand.Reader, key, digest[:])
	if err != nil {
		b.Fatal(err)
	}
	return func() error {
		if !ecdsa.VerifyASN1(&key.PublicKey, digest[:], signature) {
			return fmt.Errorf("signature refused")
		}
		return nil
	}
}

// verifyRaw parses and verifies a quote at simNow.
func verifyRaw(v *attest.Verifier, raw []byte, c *attest.Collateral) error {
	q, err := attest.Parse(raw)
	if err != nil {
		return err
	}
	_, err = v.Verify(q, c, simNow)
	return err
}

// prepareColdRun creates a new verifier, with small caches, for each verification.
func (w intelFixture) prepareColdRun(b *testing.B, quotes [][]byte, c *attest.Collateral) func() error {
	root, i := w.pki.Root(), 0
	return func() error {
		v, err := attest.NewVerifier(attest.Config{Root: root, Caches: attest.Caches{Collateral: 1, Lists: 1, Chains: 1, QE: 1, Quotes: 1}})
		if err != nil {
			return err
		}
		i++
		return verifyRaw(v, quotes[i%len(quotes)], c)
	}
}

// newPlatforms verifies quotes of platforms that are not cached, with collateral that is.
func (w intelFixture) newPlatforms(b *testing.B, quotes [][]byte, c *attest.Collateral) func() error {
	v, err := attest.NewVerifier(attest.Config{Root: w.pki.Root(), Caches: attest.Caches{Chains: 1, QE: 1, Quotes: -1}})
	if err != nil {
		b.Fatal(err)
	}
	for _, raw := range quotes {
		if err := verifyRaw(v, raw, c); err != nil {
			b.Fatal(err)
		}
	}
	i := 0
	return func() error {
		i++
		err := verifyRaw(v, quotes[i%len(quotes)], c)
		if s := v.Stats(); s.Chains.Hits+s.QE.Hits != 0 {
			return fmt.Errorf("a platform was known: %+v", s)
		}
		return err
	}
}

// prepareWarmRun verifies one quote repeatedly. With the quote cache off, that costs as much as a new quote from the same platform.
func (w intelFixture) prepareWarmRun(b *testing.B, raw []byte, c *attest.Collateral, caches attest.Caches) func() error {
	v, err := attest.NewVerifier(attest.Config{Root: w.pki.Root(), Caches: caches})
	if err != nil {
		b.Fatal(err)
	}
	if err := verifyRaw(v, raw, c); err != nil {
		b.Fatal(err)
	}
	return func() error { return verifyRaw(v, raw, c) }
}

// prepareGoTDXGuestRun verifies with go-tdx-guest, which asks for collateral and gets it from memory at once.
func (w intelFixture) prepareGoTDXGuestRun(b *testing.B, raw []byte, c *attest.Collateral, crl bool) func() error {
	s := newService(b, w.pki, c)
	root, err := x509.ParseCertificate(w.pki.RootCertificate())
	if err != nil {
		b.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	return func() error {
		return verify.RawTdxQuote(raw, &verify.Options{CheckRevocations: crl, GetCollateral: true, Getter: s, Now: simNow, TrustedRoots: pool})
	}
}

// BenchmarkVerify runs each scenario by itself.
func BenchmarkVerify(b *testing.B) {
	for _, s := range buildScenarios(b) {
		b.Run(s.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := s.run(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkRatios prints the medians of the scenarios as ratios: to raw signature checks, and to the independent verifier.
func BenchmarkRatios(b *testing.B) {
	list := buildScenarios(b)
	median := measureMedians(b, list)
	unit := median["p256"]
	text := fmt.Sprintf("%-22s %12s %8s  %s", fmt.Sprint("median of ", benchRounds), "time", "checks", "ratio to the checks that are needed")
	metrics := map[string]float64{}
	for _, s := range list {
		m := median[s.name]
		over := ""
		if s.unit != 0 {
			ratio := float64(m) / float64(unit) / s.unit
			over = fmt.Sprintf("%.2f × %.0f", ratio, s.unit)
			metrics[s.name+"-ratio"] = ratio
		}
		if strings.HasPrefix(s.name, "tdx/") {
			faster := float64(median["tdx/go-tdx-guest-crl"]) / float64(m)
			over = fmt.Sprintf("%-10s %5.1f times as fast as go-tdx-guest with CRLs", over, faster)
			metrics[s.name+"-faster"] = faster
		}
		text += fmt.Sprintf("\n%-22s %12v %8.2f  %s", s.name, m, float64(m)/float64(unit), over)
	}
	b.Log(text)
	for b.Loop() { // the measurement is done, but a benchmark must still run its loop
		if err := list[0].run(); err != nil {
			b.Fatal(err)
		}
	}
	for name, value := range metrics {
		b.ReportMetric(value, name)
	}
}

const benchRounds = 60

// measureMedians returns the median time of each scenario. It interleaves them, so that noise affects all of them alike.
func measureMedians(b *testing.B, list []scenario) map[string]time.Duration {
	const long = 4 * time.Millisecond
	times := make([][]time.Duration, len(list))
	for i, s := range list {
		times[i] = append(times[i], timeOf(b, s, 1))
	}
	for range benchRounds {
		for i, s := range list {
			batch := int(long/times[i][len(times[i])/2]) + 1
			runtime.GC() // so that no scenario pays for the garbage of the previous one
			times[i] = append(times[i], timeOf(b, s, batch))
		}
	}
	median := map[string]time.Duration{}
	for i, s := range list {
		slices.Sort(times[i])
		median[s.name] = times[i][benchRounds/2]
	}
	return median
}

// timeOf returns how long one run takes, over n of them.
func timeOf(b *testing.B, s scenario, n int) time.Duration {
	start := time.Now()
	for range n {
		if err := s.run(); err != nil {
			b.Fatalf("run scenario %s: %v", s.name, err)
		}
	}
	return time.Since(start) / time.Duration(n)
}

// BenchmarkScaling says what a second, third … core adds for one warm platform, the worst case for sharing: every core reads
// the same entries.
func BenchmarkScaling(b *testing.B) {
	w := newIntelFixture(b, 1)
	c := w.issueCollateral(b, attest.TDX, simpki.DefaultFMSPC)
	run := w.prepareWarmRun(b, quoteOf(b, w.newMachine(b, simpki.PlatformConfig{Name: "m"}), attest.TDX), c, attest.Caches{Quotes: -1})
	cores := runtime.GOMAXPROCS(0)
	rate := func(workers int) float64 {
		const each = 40
		start := time.Now()
		var wg sync.WaitGroup
		for range workers {
			wg.Go(func() {
				for range each {
					if err := run(); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		return float64(workers*each) / time.Since(start).Seconds()
	}
	// The best of many short windows: what the cores can do when nothing else runs on them.
	one, all := 0.0, 0.0
	for range 150 {
		one, all = max(one, rate(1)), max(all, rate(cores))
	}
	defer b.ReportMetric(all/one, "scaling")
	b.Logf("%d cores verify %.0f quotes/s, one %.0f: %.2f times (best of 150 windows)", cores, all, one, all/one)
	for b.Loop() {
		if err := run(); err != nil {
			b.Fatal(err)
		}
	}
}
