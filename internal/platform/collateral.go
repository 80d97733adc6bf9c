package platform

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/paste"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave/snpguest"
	"github.com/claviger/claviger/internal/durable"
)

// ErrConfig says that a configuration cannot run; the text says which key and what to write. It is wrong usage.
var ErrConfig = errors.New("configuration")

// Source returns what the makers publish for the platform of a quote.
type Source = func(ctx context.Context, quote []byte) (*attest.Collateral, error)

// Collateral is the collateral section of a production daemon's configuration: where TCB info, identities and revocation
// lists come from. They are signed by Intel and verified on every use; the host can withhold them, and no more.
type Collateral struct {
	// Dir is a directory that keeps what was fetched; made if it does not exist. Offline it is the whole source: files named
	// <tee>-<fmspc>-<ca>.json, carried there by people.
	Dir string `yaml:"dir"`
	// URL is a PCCS, such as https://pccs.example:8081; empty means Intel's own service.
	URL string `yaml:"url"`
	// AMDURL is where AMD's revocation lists and certificates come from; empty means AMD's own service.
	AMDURL string `yaml:"amd_url"`
	// CAFile has the certificate that vouches for the PCCS's own: its CA, or that very certificate, as the installation of a
	// PCCS makes one. That one ends after a year, so the CA is better where there is one. Empty means the authorities of this system.
	CAFile string `yaml:"ca_file"`
	// Update is standard, the default, or early: which data of a TCB recovery counts. Evaluation numbers never fall in a
	// cluster, so early is for ever until standard has caught up.
	Update pcs.Update `yaml:"update"`
	// Offline serves from Dir alone.
	Offline bool `yaml:"offline"`
	// PlainHTTPUnsafe allows an http:// URL beyond loopback. Whoever is on the path can then watch, withhold, and serve
	// what is old but still valid.
	PlainHTTPUnsafe bool `yaml:"plain_http_unsafe"`
	// Setting is what people call URL, where this is no section of a file.
	Setting string `yaml:"-"`
}

// setting is what people call URL.
func (c *Collateral) setting() string { return cmp.Or(c.Setting, "collateral.url") }

// Resolve checks the section and makes its path absolute.
func (c *Collateral) Resolve(dir string) error {
	if c.Offline && (c.URL != "" || c.AMDURL != "" || c.CAFile != "" || c.PlainHTTPUnsafe) {
		return fmt.Errorf("%w: collateral.offline cannot be combined with url, amd_url, ca_file or plain_http_unsafe", ErrConfig)
	}
	if c.Update != "" && c.Update != pcs.Early && c.Update != pcs.Standard {
		return fmt.Errorf("%w: collateral.update is %q; use %s or %s", ErrConfig, c.Update, pcs.Standard, pcs.Early)
	}
	if c.Dir == "" {
		return nil // simulated, or refused by Open
	}
	for _, path := range []*string{&c.Dir, &c.CAFile} {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(dir, *path)
		}
	}
	return nil
}

// Open returns the source and a function that ends it.
func (c *Collateral) Open(root attest.Root, log *slog.Logger) (source Source, stop func() error, err error) {
	source, _, stop, err = c.open(root, log)
	return source, stop, err
}

// open returns the source of Intel's next evaluation, too; nil where that counts already.
func (c *Collateral) open(root attest.Root, log *slog.Logger) (source, early Source, stop func() error, err error) {
	if c.Dir == "" {
		return nil, nil, nil, errNoDir
	}
	if err := durable.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, nil, nil, err
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: root})
	if err != nil {
		return nil, nil, nil, err
	}
	if c.Offline {
		d, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: c.Dir, Verifier: verifier, Update: c.Update})
		if err != nil {
			return nil, nil, nil, err
		}
		return d.Collateral, nil, func() error { return nil }, nil
	}
	client, until, err := c.client(verifier)
	if err != nil {
		return nil, nil, nil, err
	}
	s, err := pcs.NewSource(pcs.SourceConfig{Fetcher: client, Verifier: verifier, Dir: c.Dir, Update: c.Update, Logger: log})
	if err != nil {
		return nil, nil, nil, err
	}
	if c.Update != pcs.Early {
		early = next(s)
	}
	return withAWS(reminding(recent(s, c.Update, recentAge, log), c.CAFile, until, log)), early, s.Close, nil
}

// withAWS answers for a document of AWS with that document, which only proves a time. It needs neither network nor files.
func withAWS(source Source) Source {
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		if set, err := attest.NitroCollateral(quote); err == nil {
			return set, nil
		}
		return source(ctx, quote)
	}
}

// next returns what Intel has published and does not count yet.
func next(s *pcs.Source) Source {
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		r, err := pcs.RequestFor(quote)
		if err != nil {
			return nil, err
		}
		r.Update = pcs.Early
		set, err := s.Get(ctx, r)
		if err != nil {
			return nil, err
		}
		return set.Collateral, nil
	}
}

// client returns what asks the service, and when its authorities end; zero where the file has none of its own.
func (c *Collateral) client(v *attest.Verifier) (*pcs.Client, time.Time, error) {
	authorities, until, err := c.authorities()
	if err != nil {
		return nil, until, err
	}
	client, err := pcs.NewClient(pcs.Config{Verifier: v, BaseURL: c.URL, AMDURL: c.AMDURL, RootCAs: authorities, PlainHTTPUnsafe: c.PlainHTTPUnsafe})
	if err != nil {
		return nil, until, fmt.Errorf("%w: %s: %w", ErrConfig, c.setting(), err)
	}
	return client, until, nil
}

// Check finds what Open would refuse. It writes nothing and asks nobody.
func (c *Collateral) Check(root attest.Root) error {
	if c.Dir == "" {
		return errNoDir
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: root})
	if err != nil {
		return err
	}
	if c.Offline {
		_, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: c.Dir, Verifier: verifier, Update: c.Update})
		return err
	}
	_, _, err = c.client(verifier)
	return err
}

var errNoDir = fmt.Errorf("%w: collateral.dir is missing; name a directory to keep collateral in", ErrConfig)

// AuthoritiesEnd is when the last certificate in CAFile ends; zero without one. Then nothing is fetched any more.
func (c *Collateral) AuthoritiesEnd() time.Time {
	_, until, err := c.authorities()
	if err != nil {
		return time.Time{}
	}
	return until
}

// Endorse lets a guest get the certificates of AMD's that its host does not give. Nothing is opened before it is asked.
func (c *Collateral) Endorse(root attest.Root, guest *snpguest.Config) {
	made := sync.OnceValues(func() (*pcs.Endorser, error) {
		config := pcs.EndorserConfig{Dir: c.Dir}
		if err := durable.MkdirAll(c.Dir, 0o700); err != nil || c.Offline {
			return pcs.NewEndorser(config), err
		}
		verifier, err := attest.NewVerifier(attest.Config{Root: root})
		if err != nil {
			return nil, err
		}
		config.Client, err = pcs.NewClient(pcs.Config{Verifier: verifier, AMDURL: c.AMDURL, PlainHTTPUnsafe: c.PlainHTTPUnsafe})
		return pcs.NewEndorser(config), err
	})
	guest.Endorse = func(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
		e, err := made()
		if err != nil {
			return nil, nil, err
		}
		return e.Endorse(ctx, r)
	}
	guest.Issuer = func(ctx context.Context, r *snp.Report, leaf []byte) ([]byte, error) {
		e, err := made()
		if err != nil {
			return nil, err
		}
		return e.Issuer(ctx, r, leaf)
	}
}

// authorities reads CAFile, and says when the last of its certificates ends; nil and zero where there is none.
func (c *Collateral) authorities() (pool *x509.CertPool, until time.Time, err error) {
	if c.CAFile == "" {
		return nil, until, nil
	}
	raw, err := durable.Read(c.CAFile, paste.MaxFile)
	if err != nil {
		return nil, until, fmt.Errorf("%w: collateral.ca_file: %w", ErrConfig, err)
	}
	pool, err = paste.Authorities(raw)
	if err != nil {
		return nil, until, fmt.Errorf("%w: collateral.ca_file %s: %w", ErrConfig, c.CAFile, err)
	}
	chain, _ := paste.Chain(raw) // none of a whole system's store, whose certificates others renew
	for block, rest := pem.Decode(chain); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && cert.NotAfter.After(until) {
			until = cert.NotAfter
		}
	}
	return pool, until, nil
}

// caEndsSoon is when people must renew what is in CAFile.
const caEndsSoon = 30 * 24 * time.Hour

// reminding says once a day that the certificates in a file end, where they do soon. Without them a node gets no newer collateral, and
// that shows in other ways only when it is late.
func reminding(source Source, file string, until time.Time, log *slog.Logger) Source {
	var told atomic.Int64 // day
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		now := time.Now()
		if day := now.Unix() / 86400; !until.IsZero() && until.Sub(now) < caEndsSoon && told.Swap(day) != day {
			log.WarnContext(ctx, "THE PCCS CERTIFICATE IS EXPIRING: after that, collateral cannot be refreshed, and key releases stop within 30 days. "+
				"Renew it, configure the new certificate or its CA, and restart the nodes one by one", "collateral.ca_file", file, "until", until)
		}
		return source(ctx, quote)
	}
}

// recentAge is how old an answer may be for a node that asks: it asks seldom, and when it does, about who may hold root
// secrets. A revocation of this morning must count this evening.
const recentAge = 10 * time.Minute

// patience bounds the wait for a newer answer where there is one at hand. Whoever asks is in the middle of a handshake, as a rule.
const patience = 5 * time.Second

// recent asks the service again where what the source keeps is older than age, and falls back to that: at once when the service
// fails, and while the caller can still use it when the service is silent. The source goes on to wait, for those who ask next.
func recent(s *pcs.Source, update pcs.Update, age time.Duration, log *slog.Logger) Source {
	return func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		r, err := pcs.RequestFor(quote)
		if err != nil {
			return nil, err
		}
		r.Update = update
		set, err := s.Get(ctx, r)
		if err != nil {
			return nil, err
		}
		if time.Since(set.Fetched) > age {
			wait := patience
			if end, ok := ctx.Deadline(); ok {
				wait = min(wait, time.Until(end)/2)
			}
			waiting, cancel := context.WithTimeout(ctx, wait)
			fresh, err := s.Refresh(waiting, r)
			cancel()
			if err == nil {
				return fresh.Collateral, nil
			}
			log.WarnContext(ctx, "collateral could not be renewed; using the cached copy", "request", r.String(), "error", err)
		}
		return set.Collateral, nil
	}
}
