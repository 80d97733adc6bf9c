package platform

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"log"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tsm"
)

// newSimulatedPCCS is a simulated Intel with a PCCS, and a platform with its quote.
func newSimulatedPCCS(t *testing.T) (*simpki.PKI, http.Handler, *simpki.Platform, []byte) {
	t.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	server, err := pcsserver.New(pcsserver.Config{PKI: pki, PCCS: true})
	if err != nil {
		t.Fatal(err)
	}
	platform, err := pki.Platform(simpki.PlatformConfig{Name: "one"})
	if err != nil {
		t.Fatal(err)
	}
	quote, err := platform.QuoteSGX(sgx.Report{})
	if err != nil {
		t.Fatal(err)
	}
	return pki, server, platform, quote
}

// A node refreshes collateral that is still valid, so it sees a revocation the same day. If the service fails, it keeps the
// newest collateral that it has.
func TestNodesAskForRecentCollateral(t *testing.T) {
	t.Parallel()
	pki, server, platform, quote := newSimulatedPCCS(t)
	web := httptest.NewServer(server)
	defer web.Close()
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	client, err := pcs.NewClient(pcs.Config{Verifier: verifier, BaseURL: web.URL, Attempts: 1})
	if err != nil {
		t.Fatal(err)
	}
	source, err := pcs.NewSource(pcs.SourceConfig{Fetcher: client, Verifier: verifier})
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	get := func(age time.Duration) *attest.Collateral {
		t.Helper()
		c, err := refreshingSource(source, "", age, slog.New(slog.DiscardHandler))(t.Context(), quote)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	before := get(time.Hour)
	pki.Revoke(platform, time.Now())
	if kept := get(time.Hour); !bytes.Equal(kept.PCKCRL, before.PCKCRL) {
		t.Error("an answer of this hour was asked for again")
	}
	after := get(0)
	if bytes.Equal(after.PCKCRL, before.PCKCRL) {
		t.Error("the revocation does not count")
	}
	web.Config.Handler = http.NotFoundHandler()
	if kept := get(0); !bytes.Equal(kept.PCKCRL, after.PCKCRL) {
		t.Error("a service that fails took the set away, or back")
	}
}

func TestCollateralUpdate(t *testing.T) {
	t.Parallel()
	for _, good := range []pcs.Update{"", pcs.Early, pcs.Standard} {
		if err := (&Collateral{Update: good}).Resolve("."); err != nil {
			t.Errorf("%q: %v", good, err)
		}
	}
	if err := (&Collateral{Update: "soon"}).Resolve("."); !errors.Is(err, ErrConfig) {
		t.Errorf("an unknown value for update: %v, want ErrConfig", err)
	}
}

// A daemon reaches a PCCS with a self-signed certificate once ca_file names it. Without that, the error mentions the setting.
func TestPCCSWithItsOwnCertificate(t *testing.T) {
	t.Parallel()
	pki, server, _, quote := newSimulatedPCCS(t)
	web := httptest.NewUnstartedServer(server)
	web.Config.ErrorLog = log.New(io.Discard, "", 0)
	web.StartTLS()
	defer web.Close()
	dir := t.TempDir()
	for name, content := range map[string][]byte{
		"pccs.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw}),
		"key.pem":  []byte("-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n"),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for file, says := range map[string]string{"": "collateral.ca_file", "pccs.pem": "", "key.pem": "no certificate", "absent.pem": "no such file"} {
		c := Collateral{Dir: "kept" + file, URL: web.URL, CAFile: file}
		if err := c.Resolve(dir); err != nil {
			t.Fatal(err)
		}
		source, stop, err := c.Open(pki.Root(), slog.New(slog.DiscardHandler))
		if err == nil {
			_, err = source(t.Context(), quote)
			if err := stop(); err != nil {
				t.Error(err)
			}
		} else if !errors.Is(err, ErrConfig) {
			t.Errorf("%q: not the configuration's fault: %v", file, err)
		}
		if (says == "") != (err == nil) {
			t.Errorf("ca_file %q: %v, want an error: %t", file, err, says != "")
		}
		if err != nil && !strings.Contains(err.Error(), says) {
			t.Errorf("ca_file %q: %v, want an error with %q", file, err, says)
		}
	}
	if err := (&Collateral{Offline: true, CAFile: "pccs.pem"}).Resolve("."); !errors.Is(err, ErrConfig) {
		t.Errorf("offline with ca_file: %v; want ErrConfig", err)
	}
}

// The certificate that a PCCS installer creates expires after a year. The log warns in advance, once a day.
func TestExpiringPCCSCertificateIsLogged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		until := time.Now().Add(caExpiryWarning + 36*time.Hour).Truncate(time.Second).UTC()
		public, key, err := ed25519.GenerateKey(nil)
		if err != nil {
			t.Fatal(err)
		}
		template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: until.AddDate(-1, 0, 0), NotAfter: until}
		der, err := x509.CreateCertificate(nil, template, template, public, key)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "pccs.pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		ends := (&Collateral{CAFile: filepath.Join(dir, "pccs.pem")}).AuthoritiesEnd()
		if !ends.Equal(until) {
			t.Fatalf("ends %s, want %s", ends, until)
		}
		var log bytes.Buffer
		source := withCAExpiryWarning(func(context.Context, []byte) (*attest.Collateral, error) { return nil, nil }, "pccs.pem", ends, slog.New(slog.NewTextHandler(&log, nil)))
		for day, want := range []int{0, 0, 1, 2} {
			for range 3 {
				if _, err := source(t.Context(), nil); err != nil {
					t.Fatal(err)
				}
			}
			if got := strings.Count(log.String(), "THE PCCS CERTIFICATE IS EXPIRING"); got != want {
				t.Errorf("day %d: logged %d times, want %d", day, got, want)
			}
			time.Sleep(24 * time.Hour)
		}
	})
}

// stoppableFetcher counts requests, and can be made to hang or fail.
type stoppableFetcher struct {
	service pcs.Fetcher
	silent  atomic.Bool
	err     error // if set, a silent fetcher returns it instead of hanging
	asked   atomic.Int32
}

func (q *stoppableFetcher) Fetch(ctx context.Context, r pcs.Request) (*pcs.Set, error) {
	q.asked.Add(1)
	if !q.silent.Load() {
		return q.service.Fetch(ctx, r)
	}
	if q.err != nil {
		return nil, q.err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// handlerTransport answers requests without a network.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result(), nil
}

// A collateral service that hangs delays a handshake by a few seconds at most, and the cached collateral is used. A service
// that sends Retry-After is not asked again.
func TestCollateralOutageDoesNotBlockHandshakes(t *testing.T) {
	t.Parallel()
	for name, refusal := range map[string]error{"silence": nil, "rate limiting": &pcs.Error{Err: pcs.ErrRateLimited, RetryAfter: 2 * time.Minute}} {
		synctest.Test(t, func(t *testing.T) {
			pki, server, _, quote := newSimulatedPCCS(t)
			verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
			if err != nil {
				t.Fatal(err)
			}
			client, err := pcs.NewClient(pcs.Config{Verifier: verifier, BaseURL: "https://pccs.test", HTTPClient: &http.Client{Transport: handlerTransport{server}}})
			if err != nil {
				t.Fatal(err)
			}
			service := &stoppableFetcher{service: client, err: refusal}
			source, err := pcs.NewSource(pcs.SourceConfig{Fetcher: service, Verifier: verifier})
			if err != nil {
				t.Fatal(err)
			}
			defer source.Close()
			get := refreshingSource(source, "", maxCollateralAge, slog.New(slog.DiscardHandler))
			if _, err := get(t.Context(), quote); err != nil {
				t.Fatal(err)
			}
			service.silent.Store(true)
			time.Sleep(time.Hour)
			for _, limit := range []time.Duration{2 * time.Second, 10 * time.Second, time.Hour} {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				begun := time.Now()
				if _, err := get(ctx, quote); err != nil || ctx.Err() != nil || time.Since(begun) > 5*time.Second {
					t.Errorf("%s, within %v: %v after %v, %v", name, limit, err, time.Since(begun), ctx.Err())
				}
				cancel()
			}
			if n := service.asked.Load(); n != 2 {
				t.Errorf("%s: the service was asked %d times; want 2", name, n)
			}
		})
	}
}

func TestCollateral(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	if err := (&Collateral{Dir: "d", URL: "https://x", Offline: true}).Resolve("/x"); !errors.Is(err, ErrConfig) {
		t.Errorf("offline with a URL: %v; want ErrConfig", err)
	}
	for _, bad := range []Collateral{
		{},
		{Dir: t.TempDir(), URL: "http://pccs.example"},
		{Dir: t.TempDir(), URL: "::"},
	} {
		if source, _, err := bad.Open(attest.IntelRoot(), log); !errors.Is(err, ErrConfig) || source != nil {
			t.Errorf("%+v: %v, want ErrConfig", bad, err)
		}
	}
	c := Collateral{Dir: "new", Offline: true}
	if err := c.Resolve(t.TempDir()); err != nil {
		t.Fatal(err)
	}
	source, stop, err := c.Open(attest.IntelRoot(), log)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := source(t.Context(), []byte("no quote")); err == nil {
		t.Error("an empty directory has collateral for anything")
	}
	if err := stop(); err != nil {
		t.Error(err)
	}
	online := Collateral{Dir: t.TempDir(), URL: "http://pccs.example", PlainHTTPUnsafe: true}
	if _, stop, err = online.Open(attest.IntelRoot(), log); err != nil {
		t.Fatal(err)
	}
	if err := stop(); err != nil {
		t.Error(err)
	}
}

// sharedHost is the kernel of an instance on a host that AWS shares between customers, with what AMD has issued for it.
type sharedHost struct {
	root            attest.Root
	key             *ecdsa.PrivateKey // the VLEK
	vlek, asvk, ark []byte

	data    [64]byte
	written int
}

var sharedFirmware = snp.Components{BootLoader: 4, SNP: 0x1D, Microcode: 0xDE}

func newSharedHost(t *testing.T) *sharedHost {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	type holder struct {
		key  *ecdsa.PrivateKey
		cert *x509.Certificate
	}
	issue := func(name string, curve elliptic.Curve, by *holder, extensions []pkix.Extension) *holder {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		check(err)
		h := &holder{key, &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
			BasicConstraintsValid: true, IsCA: extensions == nil, ExtraExtensions: extensions,
		}}
		if by == nil {
			by = h
		}
		der, err := x509.CreateCertificate(rand.Reader, h.cert, by.cert, &key.PublicKey, by.key)
		check(err)
		h.cert, err = x509.ParseCertificate(der)
		check(err)
		return h
	}
	field := func(value any, arc ...int) pkix.Extension {
		raw, err := asn1.Marshal(value)
		check(err)
		return pkix.Extension{Id: append(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}, arc...), Value: raw}
	}
	ark := issue("ARK-Milan", elliptic.P256(), nil, nil)
	asvk := issue("SEV-VLEK-Milan", elliptic.P256(), ark, nil)
	c := sharedFirmware
	vlek := issue("SEV-VLEK", elliptic.P384(), asvk, []pkix.Extension{
		field(0, 1), field("Milan", 2), field(int(c.BootLoader), 3, 1), field(0, 3, 2), field(int(c.SNP), 3, 3), field(int(c.Microcode), 3, 8),
		field("CN=cloud.example", 5),
	})
	return &sharedHost{root: attest.SimulatedRoot(&ark.key.PublicKey), key: vlek.key, vlek: vlek.cert.Raw, asvk: asvk.cert.Raw, ark: ark.cert.Raw}
}

func (*sharedHost) Mkdir(string) error  { return nil }
func (*sharedHost) Remove(string) error { return nil }

func (h *sharedHost) Write(name string, data []byte) error {
	if path.Base(name) == "inblob" {
		copy(h.data[:], data)
	}
	h.written++
	return nil
}

func (h *sharedHost) Read(name string, _ int) ([]byte, error) {
	switch path.Base(name) {
	case "provider":
		return []byte("sev_guest\n"), nil
	case "privlevel_floor":
		return []byte("0\n"), nil
	case "generation":
		return []byte(strconv.Itoa(h.written)), nil
	case "outblob":
		tcb := sharedFirmware.TCB(snp.Milan)
		r := snp.Report{
			Version: 5, Policy: 0x2030000, SigningKey: snp.VLEK, CPU: &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}, Mitigations: &snp.Mitigations{Launch: 0xF, Current: 0xF},
			ReportData: h.data, Measurement: [48]byte{1}, CurrentTCB: tcb, ReportedTCB: tcb, CommittedTCB: tcb, LaunchTCB: tcb,
		}
		digest := sha512.Sum384(r.AppendSigned(nil))
		x, y, err := ecdsa.Sign(rand.Reader, h.key, digest[:])
		if err != nil {
			return nil, err
		}
		x.FillBytes(r.R[:])
		y.FillBytes(r.S[:])
		return r.Append(nil), nil
	case "auxblob": // a certificate table with an entry for the VLEK, and the terminating entry of zeros
		table := []byte("\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1")
		table = binary.LittleEndian.AppendUint32(table, 2*24)
		table = binary.LittleEndian.AppendUint32(table, uint32(len(h.vlek)))
		return append(append(table, make([]byte, 24)...), h.vlek...), nil
	}
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

func (*sharedHost) Open(name string) (io.ReadWriteCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

func (*sharedHost) Ioctl(name string, _ uintptr, _ []byte, _ ...tsm.Pointer) error {
	return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// ServeHTTP simulates AMD's key distribution service, which serves the VLEK's issuers but not the VLEK itself.
func (h *sharedHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/vlek/v1/Milan/cert_chain" {
		http.NotFound(w, r)
		return
	}
	for _, der := range [][]byte{h.asvk, h.ark} {
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
}

// The host supplies only the VLEK certificate. The guest fetches its issuer from AMD, so that the evidence has a chain that verifies.
func TestHostGivesTheProvidersCertificateAlone(t *testing.T) {
	t.Parallel()
	h := newSharedHost(t)
	service := httptest.NewServer(h)
	defer service.Close()
	place, err := Open(Options{Root: h.root, Kernel: h, Collateral: &Collateral{Dir: t.TempDir(), URL: service.URL, AMDURL: service.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer place.Close()
	raw, err := place.TEE.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: h.root})
	if err != nil {
		t.Fatal(err)
	}
	if err := verifier.VerifyChain(q, time.Now()); err != nil {
		t.Error(err)
	}
}

func TestCollateralInMemoryWritesNoFile(t *testing.T) {
	t.Chdir(t.TempDir())
	pki, server, _, quote := newSimulatedPCCS(t)
	web := httptest.NewServer(server)
	defer web.Close()
	source, stop, err := (&Collateral{URL: web.URL, InMemory: true}).Open(pki.Root(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := source(t.Context(), quote); err != nil {
		t.Errorf("fetching collateral: %v", err)
	}
	if err := stop(); err != nil {
		t.Error(err)
	}
	if files, err := os.ReadDir("."); err != nil || len(files) > 0 {
		t.Errorf("the working directory has %v, %v; want nothing", files, err)
	}
}
