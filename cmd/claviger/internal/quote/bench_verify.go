package quote

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// benchPlatforms is the number of platforms that the cold and warm-collateral cases cycle through. It exceeds the capacity of
// their caches, so every platform is new to the verifier.
const benchPlatforms = 16

// benchTime is the time at which the simulated evidence is verified.
var benchTime = time.Date(2026, 3, 14, 12, 0, 0, 0, time.UTC)

// verifyBench is the result of 'claviger bench verify'.
type verifyBench struct {
	Go      string        `json:"go"`
	OS      string        `json:"os"`
	Arch    string        `json:"arch"`
	Cores   int           `json:"cores"`
	Rounds  int           `json:"rounds"`
	Rows    []measurement `json:"rows"`
	Scaling []scaling     `json:"scaling"`
}

func benchVerifyCommand(s *cli.Streams) *cobra.Command {
	budget := 10 * time.Second
	cmd := &cobra.Command{
		Use: "verify", Short: "Measure the verification of quotes against raw signature checks",
		Long: `Verifies simulated SGX and TDX quotes in Intel's format, and reports the time relative to the unavoidable signature
checks (ecdsa.VerifyASN1 on P-256, measured in the same rounds).

  cold             nothing is cached: nine checks
  warm-collateral  the collateral is cached and the platform is new: three checks
  warm-platform    the platform is cached too: one check

The cases alternate in many short rounds, and the output shows the median ratios with quartiles, so background load has
little effect. "reach" is the design target. Scaling needs idle cores, so compare it with that of the raw check. For a
comparison with go-tdx-guest, run: go test -bench Ratios ./attest`,
		Example: "  claviger bench verify\n  claviger bench verify --budget 60s --json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if budget <= 0 {
				return cli.Usagef("--budget %s: use a duration above zero, such as 10s", budget)
			}
			b, err := benchVerify(cmd.Context(), budget)
			if err != nil {
				return err
			}
			return s.Print(b, b.writeText)
		},
	}
	cmd.Flags().DurationVar(&budget, "budget", budget, "measure for about this long")
	return cmd
}

func benchVerify(ctx context.Context, budget time.Duration) (*verifyBench, error) {
	cases, err := verifyCases()
	if err != nil {
		return nil, err
	}
	b := &verifyBench{Go: runtime.Version(), OS: runtime.GOOS, Arch: runtime.GOARCH, Cores: runtime.GOMAXPROCS(0)}
	// Three quarters of the budget are for the cases on one core.
	b.Rows, b.Rounds, err = measureCases(ctx, cases, budget*3/4)
	if err != nil {
		return nil, err
	}

	// The last quarter of the budget is for the scaling of three cases: the floor (a single signature check), and warm-platform
	// for each TEE. The other cases have state that concurrent runs would share.
	for i := range cases {
		isFloor := i == 0
		isWarmPlatform := cases[i].targetAllocs != 0 // only those cases have a target for allocations
		if !isFloor && !isWarmPlatform {
			continue
		}
		perCase := budget / 12 // a third of that quarter
		row, err := measureScaling(ctx, &cases[i], perCase)
		if err != nil {
			return nil, err
		}
		if !isFloor && b.Cores == 2 {
			row.Reach = 1.8 // the design's target for the speedup
		}
		b.Scaling = append(b.Scaling, row)
	}
	return b, nil
}

// verifyCases returns the cases to measure. The first one is the floor: one raw signature check, to which the others
// are compared.
func verifyCases() ([]benchCase, error) {
	floor, err := newSignatureCheck()
	if err != nil {
		return nil, err
	}
	cases := []benchCase{{name: "ecdsa.VerifyASN1", checks: 1, run: floor}}
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{'b'}, Now: benchTime})
	if err != nil {
		return nil, err
	}
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		e, err := newBenchEvidence(pki, tee)
		if err != nil {
			return nil, err
		}
		warmCollateral, err := e.warmCollateralCase()
		if err != nil {
			return nil, err
		}
		warmPlatform, err := e.warmPlatformCase()
		if err != nil {
			return nil, err
		}
		cases = append(cases,
			benchCase{name: string(tee) + "/cold", checks: 9, targetRatio: 1.4, run: e.coldCase()},
			benchCase{name: string(tee) + "/warm-collateral", checks: 3, targetRatio: 1.3, run: warmCollateral},
			benchCase{name: string(tee) + "/warm-platform", checks: 1, targetRatio: 1.25, targetAllocs: 40, run: warmPlatform},
		)
	}
	return cases, nil
}

// newSignatureCheck returns the operation of the floor, which verifies one signature of a hash.
func newSignatureCheck() (func() error, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	digest := sha256.Sum256(nil)
	signature, err := ecdsa.SignASN1(rand.Reader, key, digest[:])
	if err != nil {
		return nil, err
	}
	return func() error {
		if !ecdsa.VerifyASN1(&key.PublicKey, digest[:], signature) {
			return errBenchSignature
		}
		return nil
	}, nil
}

var (
	errBenchSignature = errors.New("bench: a good signature was refused")
	errBenchWarm      = errors.New("bench: a platform was known that should be new")
)

// benchEvidence holds one quote from each of several platforms, and the collateral that they share.
type benchEvidence struct {
	root       attest.Root
	quotes     [][]byte
	collateral *attest.Collateral
}

func newBenchEvidence(pki *simpki.PKI, tee attest.TEE) (*benchEvidence, error) {
	e := &benchEvidence{root: pki.Root()}
	for i := range benchPlatforms {
		m, err := pki.Platform(simpki.PlatformConfig{Name: fmt.Sprint("bench-", i)})
		if err != nil {
			return nil, err
		}
		var quote []byte
		if tee == attest.SGX {
			quote, err = m.QuoteSGX(sgx.Report{ISVProdID: 1, ISVSVN: 1, Attributes: [16]byte{0x05}}) // INIT and MODE64BIT
		} else {
			quote, err = m.QuoteTDX(tdx.Body{MRTD: [48]byte{1}, TDAttributes: [8]byte{3: 0x10}}) // SEPT_VE_DISABLE
		}
		if err != nil {
			return nil, err
		}
		e.quotes = append(e.quotes, quote)
		e.collateral, err = pki.Collateral(tee, m.FMSPC(), benchTime)
		if err != nil {
			return nil, err
		}
	}
	return e, nil
}

// parseAndVerify is the work that every case except the floor measures.
func (e *benchEvidence) parseAndVerify(v *attest.Verifier, quote []byte) error {
	q, err := attest.Parse(quote)
	if err != nil {
		return err
	}
	_, err = v.Verify(q, e.collateral, benchTime)
	return err
}

// coldCase returns an operation that creates a new verifier, and verifies a quote with it.
func (e *benchEvidence) coldCase() func() error {
	i := 0
	return func() error {
		// A capacity of -1 turns a cache off.
		v, err := attest.NewVerifier(attest.Config{Root: e.root, Caches: attest.Caches{Collateral: 1, Lists: 1, Chains: 1, QE: 1, Quotes: -1}})
		if err != nil {
			return err
		}
		i++
		return e.parseAndVerify(v, e.quotes[i%len(e.quotes)])
	}
}

// warmCollateralCase returns an operation that verifies a quote whose collateral is cached, but whose platform is not.
func (e *benchEvidence) warmCollateralCase() (func() error, error) {
	v, err := attest.NewVerifier(attest.Config{Root: e.root, Caches: attest.Caches{Chains: 1, QE: 1, Quotes: -1}})
	if err != nil {
		return nil, err
	}
	i := 0
	return func() error {
		i++
		if err := e.parseAndVerify(v, e.quotes[i%len(e.quotes)]); err != nil {
			return err
		}
		s := v.Stats()
		platformWasCached := s.Chains.Hits != 0 || s.QE.Hits != 0
		if platformWasCached {
			return errBenchWarm
		}
		return nil
	}, nil
}

// warmPlatformCase returns an operation that verifies the same quote repeatedly, with its platform already cached.
func (e *benchEvidence) warmPlatformCase() (func() error, error) {
	// Turn the quote cache off, so that the one quote costs as much as different quotes of the same platform would.
	v, err := attest.NewVerifier(attest.Config{Root: e.root, Caches: attest.Caches{Quotes: -1}})
	if err != nil {
		return nil, err
	}
	run := func() error { return e.parseAndVerify(v, e.quotes[0]) }
	// The first run fills the caches.
	if err := run(); err != nil {
		return nil, err
	}
	return run, nil
}

func (b *verifyBench) writeText(w io.Writer) {
	fmt.Fprintf(w, "%s %s/%s, %d cores, %d rounds\n\n", b.Go, b.OS, b.Arch, b.Cores, b.Rounds)
	fmt.Fprintf(w, "%-20s %10s %8s  %-28s %-7s %8s\n", "", "median", "floors", "ratio (quartiles)", "reach", "allocs")
	for _, m := range b.Rows {
		reach := ""
		allocs := fmt.Sprintf("%8.0f", m.Allocs)
		if m.Reach != 0 {
			reach = fmt.Sprintf("≤ %.2f", m.Reach)
		}
		if m.AllocsReach != 0 {
			allocs += fmt.Sprintf(" ≤ %d", m.AllocsReach)
		}
		ratio := fmt.Sprintf("%.2f × %d (%.2f to %.2f)", m.Ratio, m.Checks, m.RatioLow, m.RatioHigh)
		fmt.Fprintf(w, "%-20s %10s %8.2f  %-28s %-7s %s\n", m.Name, time.Duration(m.Median).Round(100*time.Nanosecond), m.Floors, ratio, reach, allocs)
	}
	fmt.Fprintln(w)
	for _, s := range b.Scaling {
		reach := ""
		if s.Reach != 0 {
			reach = fmt.Sprintf(", reach ≥ %.1f", s.Reach)
		}
		fmt.Fprintf(w, "%-20s %d cores %.2f × one (best windows; median %.2f%s): %.0f/s and %.0f/s\n",
			s.Name, s.Cores, s.Best, s.Ratio, reach, s.All, s.One)
	}
}
