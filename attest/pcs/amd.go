package pcs

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/pause"
)

// AMDURL is AMD's Key Distribution Service.
const AMDURL = "https://kdsintf.amd.com"

// amdProducts have a revocation list each.
var amdProducts = []string{string(snp.Milan), string(snp.Genoa), string(snp.Turin)}

// amdParts gets AMD's revocation list for a product.
func (c *Client) amdParts(ctx context.Context, r Request) (*attest.Collateral, []byte, error) {
	a, err := c.get(ctx, document{part: "AMD's revocation list", url: c.config.AMDURL + "/vcek/v1/" + r.CA + "/crl", limit: maxHexCRL})
	if err != nil {
		return nil, nil, err
	}
	list, err := decodeCRL(a.body)
	if err != nil {
		return nil, nil, a.fail(err)
	}
	return &attest.Collateral{AMDCRL: c.widerList(ctx, r, list)}, nil, nil
}

// widerList also gets the list that the issuers of providers' keys (ASVK) name, and returns it if it revokes more than the chips' list
// and is not behind it. One root key signs both, and neither limits its scope. So each is valid for all issuers. Collateral has room for one.
func (c *Client) widerList(ctx context.Context, r Request, chips []byte) []byte {
	log := c.config.Logger.With("product", r.CA)
	a, failed := c.once(ctx, document{part: "AMD's VLEK revocation list", url: c.config.AMDURL + "/vlek/v1/" + r.CA + "/crl", limit: maxHexCRL})
	if failed != nil { // a mirror may have the chips' list alone
		log.Info("collateral: could not fetch AMD's VLEK revocation list; using only the VCEK list", "error", failed)
		return chips
	}
	providers, err := decodeCRL(a.body)
	if err == nil {
		_, err = verify(c.config.Verifier, &attest.Collateral{AMDCRL: providers}, nil, r, c.config.Clock())
	}
	var forChips, forProviders *x509.RevocationList
	if err == nil {
		forProviders, err = x509.ParseRevocationList(providers)
	}
	if err != nil {
		log.Warn("collateral: AMD's VLEK revocation list does not verify; using only the VCEK list", "error", err)
		return chips
	}
	forChips, err = x509.ParseRevocationList(chips)
	switch {
	case err != nil, revokesAllOf(forChips, forProviders): // the caller verifies the chips' list
	case revokesAllOf(forProviders, forChips) && !behind(forProviders, forChips):
		return providers
	default:
		log.Warn("collateral: AMD's VLEK revocation list revokes an issuer, but cannot replace the VCEK list; the revoked VLEK issuer is still accepted")
	}
	return chips
}

// revokesAllOf reports whether a list has every serial number of another.
func revokesAllOf(list, other *x509.RevocationList) bool {
	revoked := make(map[string]bool)
	for _, entry := range list.RevokedCertificateEntries {
		revoked[entry.SerialNumber.String()] = true
	}
	return !slices.ContainsFunc(other.RevokedCertificateEntries, func(entry x509.RevocationListEntry) bool { return !revoked[entry.SerialNumber.String()] })
}

// behind reports whether a list has an earlier date or a lower number than another. A cluster that knows the other list refuses it, and
// its collateral would expire.
func behind(list, other *x509.RevocationList) bool {
	return list.ThisUpdate.Before(other.ThisUpdate) || (list.Number != nil && other.Number != nil && list.Number.Cmp(other.Number) < 0)
}

// amdPace is how often AMD's service gives one address a certificate. Asked earlier it refuses, and goes on to refuse for minutes.
const amdPace = 10 * time.Second

// EndorserConfig configures an Endorser.
type EndorserConfig struct {
	Client *Client // nil: only what lies in Dir
	Dir    string  // an existing directory that keeps certificates; empty means memory only
}

// Endorser gets the certificates that vouch for the keys of AMD's chips. A certificate belongs to a chip and its firmware, and is kept for
// ever: AMD's service gives one in ten seconds. It is safe for concurrent use.
type Endorser struct {
	config EndorserConfig

	turn chan struct{} // full while the service is asked: the next one waits for its pace anyway, as long as its context allows
	next time.Time     // when the service may be asked again
	kept map[string][]byte
}

// NewEndorser returns an Endorser.
func NewEndorser(config EndorserConfig) *Endorser {
	return &Endorser{config: config, turn: make(chan struct{}, 1), kept: make(map[string][]byte)}
}

// Endorse returns the certificate of the key that signed a report (VCEK) and the one of its issuer (ASK), in DER. What comes from the
// service is checked by the report's own signature before it is kept. Reports under a cloud provider's key (VLEK) are endorsed by the
// machine: AMD's service has no such certificates, only their [Endorser.Issuer].
func (e *Endorser) Endorse(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
	if r.SigningKey != snp.VCEK {
		return nil, nil, fail(fmt.Errorf("%w: a %s signed the report", ErrRequest, r.SigningKey), "the host must give the guest this certificate, with the report")
	}
	if r.CPU == nil || r.ChipID == (snp.ChipID{}) {
		return nil, nil, fail(fmt.Errorf("%w: the report names no processor or no chip", ErrRequest),
			"the host must give the guest the certificate with the report, or stop masking the chip's id")
	}
	product, err := r.CPU.Product()
	if err != nil {
		return nil, nil, fail(&refused{ErrRequest, err}, "update this program")
	}
	select {
	case e.turn <- struct{}{}:
		defer func() { <-e.turn }()
	case <-ctx.Done():
		return nil, nil, late(ctx)
	}
	chainName := "amd-" + string(product) + ".pem"
	leafName := leafName(product, r)
	chain, err := e.document(ctx, chainName, e.url(product, "cert_chain", nil), nil)
	if err != nil {
		return nil, nil, err
	}
	if issuer = firstCertificate(chain); issuer == nil {
		e.forget(chainName)
		return nil, nil, fail(fmt.Errorf("%w: %s is not a chain in PEM", ErrContent, chainName), "delete the file, then fetch it again")
	}
	leaf, err = e.document(ctx, leafName, e.url(product, chipOf(product, r), tcbQuery(product, r)), func(leaf []byte) error {
		return e.verify(r, leaf, issuer)
	})
	if err != nil {
		if errors.Is(err, ErrVerify) { // nothing but a leaf tells whether the chain is right, and AMD has others later
			e.forget(chainName)
		}
		return nil, nil, err
	}
	return leaf, issuer, nil
}

// Issuer returns the certificate (ASVK) that vouches for leaf, in DER. Leaf is the certificate of the cloud provider's key (VLEK) that signed
// the report. An answer of the service is kept only if report, leaf and issuer verify together.
func (e *Endorser) Issuer(ctx context.Context, r *snp.Report, leaf []byte) ([]byte, error) {
	if r.SigningKey != snp.VLEK {
		return nil, fail(fmt.Errorf("%w: a %s signed the report", ErrRequest, r.SigningKey), "use Endorse")
	}
	product, _, err := snp.ReadEndorsement(snp.Endorsement{Leaf: leaf})
	if err != nil {
		return nil, fail(&refused{ErrRequest, err}, "the host must give the guest the certificate that AMD has issued")
	}
	select {
	case e.turn <- struct{}{}:
		defer func() { <-e.turn }()
	case <-ctx.Done():
		return nil, late(ctx)
	}
	name, from := "amd-vlek-"+string(product)+".pem", ""
	var check func(chain []byte) error
	if c := e.config.Client; c != nil {
		from = c.config.AMDURL + "/vlek/v1/" + string(product) + "/cert_chain"
		check = func(chain []byte) error { return e.verify(r, leaf, firstCertificate(chain)) }
	}
	chain, err := e.document(ctx, name, from, check)
	if err == nil && check != nil && check(chain) != nil { // AMD has another issuer by now, or the leaf is bad: then the kept chain stays
		chain, err = e.fetch(ctx, name, from, check)
	}
	if err != nil {
		return nil, err
	}
	issuer := firstCertificate(chain)
	if issuer == nil {
		return nil, fail(fmt.Errorf("%w: %s is not a chain in PEM", ErrContent, name), "delete the file, then fetch it again")
	}
	return issuer, nil
}

// firstCertificate returns the intermediate of a chain in PEM, or nil.
func firstCertificate(chain []byte) []byte {
	block, _ := pem.Decode(chain)
	if block == nil {
		return nil
	}
	return block.Bytes
}

// verify checks that the certificates end at AMD's root key, and vouch for the report. It needs a Client.
func (e *Endorser) verify(r *snp.Report, leaf, issuer []byte) error {
	raw, err := attest.SNPEvidence(r.Append(nil), leaf, issuer)
	if err != nil {
		return err
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return err
	}
	return e.config.Client.config.Verifier.VerifyChain(q, e.config.Client.config.Clock())
}

// forget lets the service be asked again for what did not do. What people have carried here stays.
func (e *Endorser) forget(name string) {
	if e.config.Client == nil {
		return
	}
	delete(e.kept, name)
	if e.config.Dir == "" {
		return
	}
	if err := os.Remove(filepath.Join(e.config.Dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.config.Client.config.Logger.Warn("could not remove an unusable certificate from the disk; delete it", "file", name, "error", err)
	}
}

func late(ctx context.Context) error {
	return fail(fmt.Errorf("%w: %w", ErrTimeout, ctx.Err()), "AMD's service issues one certificate every ten seconds: allow more time")
}

func (e *Endorser) url(product snp.Product, name string, query url.Values) string {
	if e.config.Client == nil {
		return ""
	}
	u := e.config.Client.config.AMDURL + "/vcek/v1/" + string(product) + "/" + name
	if query != nil {
		u += "?" + query.Encode()
	}
	return u
}

// chipOf is the chip as the service wants it: Turin has the first 8 bytes alone.
func chipOf(product snp.Product, r *snp.Report) string {
	if product == snp.Turin {
		return hex.EncodeToString(r.ChipID[:8])
	}
	return hex.EncodeToString(r.ChipID[:])
}

func tcbQuery(product snp.Product, r *snp.Report) url.Values {
	c := r.ReportedTCB.Components(product)
	number := func(n uint8) []string { return []string{strconv.Itoa(int(n))} }
	q := url.Values{"blSPL": number(c.BootLoader), "teeSPL": number(c.TEE), "snpSPL": number(c.SNP), "ucodeSPL": number(c.Microcode)}
	if product == snp.Turin {
		q["fmcSPL"] = number(c.FMC)
	}
	return q
}

// leafName is the file of a certificate. The chip's id stands there as a hash: it identifies the machine.
func leafName(product snp.Product, r *snp.Report) string {
	chip := sha256.Sum256(r.ChipID[:])
	return fmt.Sprintf("vcek-%s-%x-%x.der", product, chip[:8], r.ReportedTCB)
}

// document returns a certificate from memory, from the disk or from the service. What the service says has to pass check first.
func (e *Endorser) document(ctx context.Context, name, from string, check func([]byte) error) ([]byte, error) {
	if kept := e.kept[name]; kept != nil {
		return kept, nil
	}
	if e.config.Dir != "" {
		raw, _, err := readFile(filepath.Join(e.config.Dir, name), 4*snp.MaxCertificate)
		if err == nil {
			e.kept[name] = raw
			return raw, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return nil, disk(err)
		}
	}
	if e.config.Client == nil {
		return nil, fail(fmt.Errorf("%w: %s", ErrNoBundle, name), "fetch it on a machine with network access, and copy it into the collateral directory")
	}
	return e.fetch(ctx, name, from, check)
}

// fetch asks the service for a certificate. An answer that passes check replaces the kept one.
func (e *Endorser) fetch(ctx context.Context, name, from string, check func([]byte) error) ([]byte, error) {
	ask := e.config.Client.get // the pace is for the certificates of chips
	if check != nil {
		ask = e.ask
	}
	a, err := ask(ctx, document{part: name, url: from, limit: 4 * snp.MaxCertificate})
	if err != nil {
		return nil, err
	}
	raw := bytes.TrimSpace(a.body)
	if check != nil {
		raw = a.body
		if err := check(raw); err != nil {
			return nil, a.fail(&refused{ErrVerify, err})
		}
	}
	e.kept[name] = raw
	if e.config.Dir != "" {
		path := filepath.Join(e.config.Dir, name)
		if err := durable.Replace(path, raw, readable); err != nil {
			e.config.Client.config.Logger.Warn("could not cache an AMD certificate; it will be fetched again", "file", path, "error", err)
		}
	}
	return raw, nil
}

// ask makes one request in ten seconds, until the service gives an answer or ctx ends.
func (e *Endorser) ask(ctx context.Context, d document) (*answer, error) {
	c := e.config.Client
	for {
		if pause.For(ctx, time.Until(e.next)) != nil {
			return nil, late(ctx)
		}
		a, err := c.once(ctx, d)
		e.next = time.Now().Add(amdPace)
		if err == nil {
			return a, nil
		}
		if !errors.Is(err.Err, ErrRateLimited) {
			return nil, err
		}
		e.next = time.Now().Add(max(amdPace, err.RetryAfter))
		c.config.Logger.Info("waiting for the rate limit of AMD's service", "part", d.part, "until", e.next)
	}
}
