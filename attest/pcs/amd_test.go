package pcs_test

import (
	"context"
	"crypto/rsa"
	"encoding/pem"
	"errors"
	"math/big"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
)

// amdService simulates AMD's key distribution service for one machine. It serves at most one VCEK every ten seconds.
type amdService struct {
	chain, vcek, list []byte
	providerList      []byte // nil: not found
	asked             []string
	last              time.Time
	forcedRefusals    int // number of VCEK requests to refuse regardless of their rate
}

func (s *amdService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.asked = append(s.asked, r.URL.String())
	switch {
	case strings.HasSuffix(r.URL.Path, "/vcek/v1/Genoa/cert_chain"):
		_, _ = w.Write(s.chain)
	case strings.HasSuffix(r.URL.Path, "/vcek/v1/Genoa/crl"):
		_, _ = w.Write(s.list)
	case r.URL.Path == "/vlek/v1/Genoa/cert_chain":
		_, _ = w.Write(s.chain)
	case r.URL.Path == "/vlek/v1/Genoa/crl" && s.providerList == nil:
		http.NotFound(w, r)
	case r.URL.Path == "/vlek/v1/Genoa/crl":
		_, _ = w.Write(s.providerList)
	case s.forcedRefusals > 0 || time.Since(s.last) < 10*time.Second:
		s.forcedRefusals--
		w.WriteHeader(http.StatusTooManyRequests)
	default:
		s.last = time.Now()
		_, _ = w.Write(s.vcek)
	}
}

func newAMD(t *testing.T, pki *simpki.PKI, name string) (*amdService, *snp.Report) {
	t.Helper()
	machine, err := pki.Platform(simpki.PlatformConfig{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	raw, vcek, err := machine.ReportSNP(snp.Report{})
	if err != nil {
		t.Fatal(err)
	}
	report, err := snp.ParseReport(raw)
	if err != nil {
		t.Fatal(err)
	}
	s := &amdService{vcek: vcek}
	if s.chain, err = pki.AMDChain(); err != nil {
		t.Fatal(err)
	}
	c, err := pki.Collateral(attest.SNP, simpki.DefaultFMSPC, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	s.list = c.AMDCRL
	return s, report
}

func amdClient(t *testing.T, pki *simpki.PKI, service http.Handler) *pcs.Client {
	t.Helper()
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	c, err := pcs.NewClient(pcs.Config{Verifier: verifier, AMDURL: "https://amd.test", HTTPClient: &http.Client{Transport: memoryTransport{service}}})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestNotFoundFromAMDGetsNoHintForIntel(t *testing.T) {
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	_, report := newAMD(t, pki, "one")
	_, _, err = pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, http.NotFoundHandler())}).Endorse(t.Context(), report)
	if err == nil || !strings.Contains(err.Error(), "AMD does not know this chip") || strings.Contains(err.Error(), "FMSPC") {
		t.Errorf("got %v, want a hint about AMD's service", err)
	}
}

// AMD's service issues one certificate every ten seconds, and may refuse for longer. The endorser retries at that rate,
// and caches each certificate permanently.
func TestEndorserRespectsAMDRateLimit(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		service, report := newAMD(t, pki, "one")
		service.forcedRefusals = 12 // two minutes
		e := pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, service), Dir: dir})
		begun := time.Now()
		leaf, issuer, err := e.Endorse(t.Context(), report)
		if err != nil || string(leaf) != string(service.vcek) || len(issuer) == 0 {
			t.Fatalf("Endorse returned a leaf of %d bytes, %v; want the VCEK and its issuer", len(leaf), err)
		}
		if took := time.Since(begun); took != 2*time.Minute || len(service.asked) != 14 {
			t.Errorf("%d requests in %v, want 14 in two minutes", len(service.asked), took)
		}
		for _, e := range []*pcs.Endorser{e, pcs.NewEndorser(pcs.EndorserConfig{Dir: dir})} { // the second one has no network
			if again, _, err := e.Endorse(t.Context(), report); err != nil || string(again) != string(leaf) || len(service.asked) != 14 {
				t.Errorf("cached endorsement: error %v after %d requests, want the same VCEK and still 14", err, len(service.asked))
			}
		}
		// A caller's deadline applies both while it waits for the rate limit and while it waits behind another caller.
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		other, otherReport := newAMD(t, pki, "two")
		service.vcek = other.vcek
		if _, _, err := e.Endorse(short, otherReport); !errors.Is(err, pcs.ErrTimeout) {
			t.Errorf("another chip, at once: %v", err)
		}
		service.forcedRefusals = 12
		go e.Endorse(t.Context(), otherReport) // for two minutes
		synctest.Wait()
		begun = time.Now()
		short, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := e.Endorse(short, otherReport); !errors.Is(err, pcs.ErrTimeout) || time.Since(begun) != time.Second {
			t.Errorf("queued caller: got %v after %v, want ErrTimeout after a second", err, time.Since(begun))
		}
	})
}

// slowService answers each request after a delay, unless its client gives up.
type slowService struct {
	http.Handler
	delay time.Duration
}

func (s slowService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-time.After(s.delay):
	case <-r.Context().Done():
	}
	s.Handler.ServeHTTP(w, r)
}

// Each attempt of a start may be shorter than AMD's answer. No request is repeated for that.
func TestSlowAnswerOfAMDOutlivesTheAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		service, report := newAMD(t, pki, "one")
		e := pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, slowService{service, 6 * time.Second})})
		begun := time.Now()
		for _, want := range []error{pcs.ErrTimeout, pcs.ErrTimeout, nil} {
			attempt, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_, _, err := e.Endorse(attempt, report)
			cancel()
			if !errors.Is(err, want) {
				t.Fatalf("after %v: got %v, want %v", time.Since(begun), err, want)
			}
		}
		if took := time.Since(begun); took != 12*time.Second || len(service.asked) != 2 {
			t.Errorf("%d requests in %v, want one for the chain and one for the VCEK, in 12s", len(service.asked), took)
		}
	})
}

// The bubble of synctest fails if the download never ends.
func TestAbandonedDownloadEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		service, report := newAMD(t, pki, "one")
		e := pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, slowService{service, time.Hour})})
		attempt, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := e.Endorse(attempt, report); !errors.Is(err, pcs.ErrTimeout) {
			t.Fatalf("got %v, want ErrTimeout", err)
		}
		time.Sleep(pcs.DefaultTimeout)
	})
}

// If the service, or an impostor, returns another machine's certificate, the endorser refuses it and caches nothing.
func TestEndorserChecks(t *testing.T) {
	t.Parallel()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	service, report := newAMD(t, pki, "one")
	other, _ := newAMD(t, pki, "two")
	service.vcek = other.vcek
	dir := t.TempDir()
	e := pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, service), Dir: dir})
	if _, _, err := e.Endorse(t.Context(), report); !errors.Is(err, pcs.ErrVerify) {
		t.Errorf("another machine's VCEK: got %v, want ErrVerify", err)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 0 {
		t.Errorf("cache directory = %v, %v; want it empty", files, err)
	}
	if _, _, err := e.Endorse(t.Context(), &snp.Report{SigningKey: snp.VLEK}); !errors.Is(err, pcs.ErrRequest) {
		t.Errorf("a VLEK, which only the guest has: %v", err)
	}
}

// A Source provides AMD's CRLs as it does Intel's collateral, and its directory then works offline.
func TestAMDListFromASource(t *testing.T) {
	t.Parallel()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	service, _ := newAMD(t, pki, "one")
	client := amdClient(t, pki, service)
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "one"})
	if err != nil {
		t.Fatal(err)
	}
	evidence, err := machine.QuoteSNP(snp.Report{})
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	source, err := pcs.NewSource(pcs.SourceConfig{Fetcher: client, Verifier: verifier, Dir: dir, Update: pcs.Early})
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	c, err := source.Collateral(t.Context(), evidence)
	if err != nil || string(c.AMDCRL) != string(service.list) {
		t.Fatalf("Collateral did not return the service's CRL (error: %v)", err)
	}
	if err := source.Close(); err != nil {
		t.Error(err)
	}
	offline, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: dir, Verifier: verifier, Update: pcs.Early})
	if err != nil {
		t.Fatal(err)
	}
	if kept, err := offline.Collateral(t.Context(), evidence); err != nil || string(kept.AMDCRL) != string(service.list) {
		t.Errorf("from the directory: %v", err)
	}
}

// AMD serves one CRL for VCEK issuers and one for VLEK issuers. A revocation in either counts.
func TestRevocationInEitherAMDListCounts(t *testing.T) {
	t.Parallel()
	now := time.Now()
	lists := func(seed byte) (pki *simpki.PKI, empty, revoking []byte) {
		pki, err := simpki.New(simpki.Config{Seed: [32]byte{seed}, Now: now})
		if err != nil {
			t.Fatal(err)
		}
		before, _ := newAMD(t, pki, "one")
		pki.RevokeAMD(now.AddDate(0, 0, -1))
		after, _ := newAMD(t, pki, "one")
		return pki, before.list, after.list
	}
	pki, empty, revoking := lists(9)
	_, _, forged := lists(10)
	for name, c := range map[string]struct{ chips, providers, want []byte }{
		"the providers' list revokes": {empty, revoking, revoking},
		"the chips' list revokes":     {revoking, empty, revoking},
		"a mirror with one list":      {empty, nil, empty},
		"a list by another root":      {empty, forged, empty},
		"no list":                     {empty, []byte("<html>"), empty},
	} {
		client := amdClient(t, pki, &amdService{list: c.chips, providerList: c.providers})
		set, err := client.Fetch(t.Context(), pcs.Request{TEE: attest.SNP, CA: "Genoa"})
		if err != nil || string(set.Collateral.AMDCRL) != string(c.want) || string(empty) == string(revoking) {
			t.Errorf("%s: the wrong list, or %v", name, err)
		}
	}
}

// Sources and clusters refuse a CRL that is older than theirs, so an older VLEK list must not replace a newer VCEK list.
func TestOlderVLEKListDoesNotBlockRenewal(t *testing.T) {
	t.Parallel()
	now := time.Now()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	service, _ := newAMD(t, pki, "one")
	pki.RevokeAMD(now.AddDate(0, 0, -3))
	older, err := pki.Collateral(attest.SNP, simpki.DefaultFMSPC, now.AddDate(0, 0, -2))
	if err != nil {
		t.Fatal(err)
	}
	service.providerList = older.AMDCRL
	set, err := amdClient(t, pki, service).Fetch(t.Context(), pcs.Request{TEE: attest.SNP, CA: "Genoa"})
	if err != nil || string(set.Collateral.AMDCRL) != string(service.list) {
		t.Errorf("Fetch did not return the newer VCEK list (error: %v)", err)
	}
}

// A certificate from the host that does not match the report must not evict the cached issuer, which is needed when AMD's
// service is down.
func TestBadLeafKeepsTheIssuer(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		guest := func(name string) (*snp.Report, simpki.Paravisor) {
			machine, err := pki.Platform(simpki.PlatformConfig{Name: name, Provider: "cloud"})
			if err != nil {
				t.Fatal(err)
			}
			ak := &rsa.PublicKey{N: big.NewInt(1)} // only the certificates are needed
			certificates, err := machine.Paravisor(simpki.AzureVM{SNP: &snp.Report{}}, ak)
			if err != nil {
				t.Fatal(err)
			}
			report, err := snp.ParseReport(certificates.Report[32:][:snp.ReportSize])
			if err != nil {
				t.Fatal(err)
			}
			return report, certificates
		}
		report, good := guest("one")
		_, other := guest("two")
		service := &amdService{chain: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: good.Issuer})}
		online := pcs.NewEndorser(pcs.EndorserConfig{Client: amdClient(t, pki, service), Dir: dir})
		if _, err := online.Issuer(t.Context(), report, good.Leaf); err != nil {
			t.Fatal(err)
		}
		if _, err := online.Issuer(t.Context(), report, other.Leaf); !errors.Is(err, pcs.ErrVerify) {
			t.Errorf("another key's certificate: %v", err)
		}
		service.chain = nil
		for _, e := range []*pcs.Endorser{online, pcs.NewEndorser(pcs.EndorserConfig{Dir: dir})} {
			if issuer, err := e.Issuer(t.Context(), report, good.Leaf); err != nil || string(issuer) != string(good.Issuer) {
				t.Errorf("the issuer is no longer cached after a bad leaf (error: %v)", err)
			}
		}
	})
}
