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

// amdProducts lists AMD's products. Each has its own revocation list.
var amdProducts = []string{string(snp.Milan), string(snp.Genoa), string(snp.Turin)}

// amdDocument describes a file of AMD's service, which has also answered with 404 during its outages.
func amdDocument(part, url string, limit int) document {
	const hint = "AMD does not know this chip or product, or its service is having an outage; fetch again later, and check the URL of a mirror"
	return document{part: part, url: url, limit: limit, notFoundHint: hint}
}

// fetchAMDParts fetches AMD's revocation list for a product, whose name is in r.CA. The second result, the chain of a PCK
// CA, is always nil.
func (c *Client) fetchAMDParts(ctx context.Context, r Request) (*attest.Collateral, []byte, error) {
	response, err := c.get(ctx, amdDocument("AMD's revocation list", c.config.AMDURL+"/vcek/v1/"+r.CA+"/crl", maxHexCRL))
	if err != nil {
		return nil, nil, err
	}
	list, err := decodeCRL(response.body)
	if err != nil {
		return nil, nil, response.decodeError(err)
	}
	return &attest.Collateral{AMDCRL: c.chooseRevocationList(ctx, r, list)}, nil, nil
}

// chooseRevocationList returns the one list that goes into the collateral. AMD publishes two: one for the keys of chips
// (VCEK), and one for the keys of cloud providers (VLEK). The certificates of the VLEKs' issuers (ASVK) point to the VLEK
// list. The same root key signs both lists, and neither limits its scope, so each is valid for all issuers.
//
// The result is normally the VCEK list. It is the VLEK list if that list revokes everything on the VCEK list and more, and
// is not older.
func (c *Client) chooseRevocationList(ctx context.Context, r Request, vcekDER []byte) []byte {
	log := c.config.Logger.With("product", r.CA)
	response, failed := c.getOnce(ctx, amdDocument("AMD's VLEK revocation list", c.config.AMDURL+"/vlek/v1/"+r.CA+"/crl", maxHexCRL))
	if failed != nil { // a mirror may serve only the VCEK list
		log.Info("collateral: could not fetch AMD's VLEK revocation list; using only the VCEK list", "error", failed)
		return vcekDER
	}
	vlekDER, vlekList, err := c.verifyAMDList(r, response.body)
	if err != nil {
		log.Warn("collateral: AMD's VLEK revocation list does not verify; using only the VCEK list", "error", err)
		return vcekDER
	}

	vcekList, err := x509.ParseRevocationList(vcekDER)
	if err != nil || revokesAllOf(vcekList, vlekList) {
		return vcekDER // Fetch verifies this list, and rejects it if it is malformed
	}
	if revokesAllOf(vlekList, vcekList) && !isOlderList(vlekList, vcekList) {
		return vlekDER
	}
	log.Warn("collateral: AMD's VLEK revocation list revokes an issuer, but cannot replace the VCEK list; the revoked VLEK issuer is still accepted")
	return vcekDER
}

// verifyAMDList decodes and verifies the revocation list in a response body. It returns the list as DER and parsed.
func (c *Client) verifyAMDList(r Request, body []byte) ([]byte, *x509.RevocationList, error) {
	der, err := decodeCRL(body)
	if err != nil {
		return nil, nil, err
	}
	if _, err := verifySet(c.config.Verifier, &attest.Collateral{AMDCRL: der}, nil, r, c.config.Clock()); err != nil {
		return nil, nil, err
	}
	list, err := x509.ParseRevocationList(der)
	return der, list, err
}

// revokesAllOf reports whether list contains every serial number that other contains.
func revokesAllOf(list, other *x509.RevocationList) bool {
	revoked := make(map[string]bool)
	for _, entry := range list.RevokedCertificateEntries {
		revoked[entry.SerialNumber.String()] = true
	}
	return !slices.ContainsFunc(other.RevokedCertificateEntries, func(entry x509.RevocationListEntry) bool {
		return !revoked[entry.SerialNumber.String()]
	})
}

// isOlderList reports whether list has an earlier date or a lower CRL number than other. A cluster that has seen the newer
// of two lists would refuse the older as a rollback, and the cluster's collateral would eventually expire.
func isOlderList(list, other *x509.RevocationList) bool {
	lowerNumber := list.Number != nil && other.Number != nil && list.Number.Cmp(other.Number) < 0
	return list.ThisUpdate.Before(other.ThisUpdate) || lowerNumber
}

// amdRequestInterval is the rate limit of AMD's service: one certificate per interval and client address. The service
// refuses an earlier request, and then keeps refusing for minutes.
const amdRequestInterval = 10 * time.Second

// EndorserConfig configures an Endorser.
type EndorserConfig struct {
	Client *Client // if nil, only the certificates in Dir are used
	Dir    string  // an existing directory that caches certificates; empty means memory only
}

// Endorser fetches the certificates for the keys of AMD's chips. A certificate is specific to a chip and its firmware. The
// Endorser caches it indefinitely, because AMD's service issues only one every ten seconds. It is safe for concurrent use.
//
// A request that was sent outlives its caller's context, for at most Config.Timeout, so that the next call finds the certificate.
type Endorser struct {
	config EndorserConfig

	// lock is a mutex for which a caller waits only as long as its context allows. It guards the fields below. It is held
	// during requests, because the next caller would have to wait for the rate limit anyway.
	lock        chan struct{}
	nextRequest time.Time         // the earliest time for the next rate-limited request
	cache       map[string][]byte // by file name
}

// NewEndorser returns an Endorser.
func NewEndorser(config EndorserConfig) *Endorser {
	return &Endorser{config: config, lock: make(chan struct{}, 1), cache: make(map[string][]byte)}
}

// Endorse returns the certificate of the key that signed a report (VCEK) and that of its issuer (ASK), in DER. A VCEK from
// the service is cached only after it has verified the report's signature.
//
// If a cloud provider's key (VLEK) signed the report, the machine must supply the certificate. AMD's service does not
// serve VLEKs, only their [Endorser.Issuer].
func (e *Endorser) Endorse(ctx context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
	if r.SigningKey != snp.VCEK {
		return nil, nil, newError(fmt.Errorf("%w: a %s signed the report", ErrRequest, r.SigningKey),
			"the host must give the guest this certificate, with the report")
	}
	if r.CPU == nil || r.ChipID == (snp.ChipID{}) {
		return nil, nil, newError(fmt.Errorf("%w: the report names no processor or no chip", ErrRequest),
			"the host must give the guest the certificate with the report, or stop masking the chip's id")
	}
	product, err := r.CPU.Product()
	if err != nil {
		return nil, nil, newError(&attestError{ErrRequest, err}, "update this program")
	}

	report := *r // the download may outlive this call
	found, err := e.runLocked(ctx, func() (found snp.Endorsement, err error) {
		found.Leaf, found.Issuer, err = e.findVCEK(ctx, product, &report)
		return found, err
	})
	return found.Leaf, found.Issuer, err
}

// runLocked calls find with e.lock held. If ctx ends first, runLocked returns, and find goes on until its current request has ended.
func (e *Endorser) runLocked(ctx context.Context, find func() (snp.Endorsement, error)) (snp.Endorsement, error) {
	select {
	case e.lock <- struct{}{}:
	case <-ctx.Done():
		return snp.Endorsement{}, amdTimeoutError(ctx)
	}
	var found snp.Endorsement
	done := make(chan error, 1)
	go func() {
		defer func() { <-e.lock }()
		var err error
		found, err = find()
		done <- err
	}()
	select {
	case err := <-done:
		return found, err
	case <-ctx.Done():
		return snp.Endorsement{}, amdTimeoutError(ctx)
	}
}

// findVCEK does the work of Endorse. The caller holds e.lock.
func (e *Endorser) findVCEK(ctx context.Context, product snp.Product, r *snp.Report) (leaf, issuer []byte, err error) {
	chainName := "amd-" + string(product) + ".pem"
	chain, err := e.loadOrFetch(ctx, chainName, e.vcekURL(product, "cert_chain", nil), nil) // checked below, with the leaf
	if err != nil {
		return nil, nil, err
	}
	issuer = firstCertificate(chain)
	if issuer == nil {
		e.dropCached(chainName)
		return nil, nil, newError(fmt.Errorf("%w: %s is not a chain in PEM", ErrContent, chainName), "delete the file, then fetch it again")
	}

	leafURL := e.vcekURL(product, chipIDForURL(product, r), tcbQuery(product, r))
	leaf, err = e.loadOrFetch(ctx, vcekFileName(product, r), leafURL, func(leaf []byte) error {
		return e.verifyChain(r, leaf, issuer)
	})
	if err != nil {
		// The chain can be checked only together with a leaf, so it may be the cause. AMD may also have replaced it.
		if errors.Is(err, ErrVerify) {
			e.dropCached(chainName)
		}
		return nil, nil, err
	}
	return leaf, issuer, nil
}

// Issuer returns the certificate (ASVK) that issued leaf, in DER. The argument leaf is the certificate of the cloud
// provider's key (VLEK) that signed the report. A response of the service is cached only if report, leaf and issuer verify
// together.
func (e *Endorser) Issuer(ctx context.Context, r *snp.Report, leaf []byte) ([]byte, error) {
	if r.SigningKey != snp.VLEK {
		return nil, newError(fmt.Errorf("%w: a %s signed the report", ErrRequest, r.SigningKey), "use Endorse")
	}
	product, _, err := snp.ReadEndorsement(snp.Endorsement{Leaf: leaf})
	if err != nil {
		return nil, newError(&attestError{ErrRequest, err}, "the host must give the guest the certificate that AMD has issued")
	}

	report := *r // the download may outlive this call
	leaf = bytes.Clone(leaf)
	found, err := e.runLocked(ctx, func() (found snp.Endorsement, err error) {
		found.Issuer, err = e.findVLEKIssuer(ctx, product, &report, leaf)
		return found, err
	})
	return found.Issuer, err
}

// findVLEKIssuer does the work of Issuer. The caller holds e.lock.
func (e *Endorser) findVLEKIssuer(ctx context.Context, product snp.Product, r *snp.Report, leaf []byte) ([]byte, error) {
	name := "amd-vlek-" + string(product) + ".pem"
	// Without a Client nothing can be fetched or checked, so sourceURL and check stay empty.
	var sourceURL string
	var check func(chain []byte) error
	if c := e.config.Client; c != nil {
		sourceURL = c.config.AMDURL + "/vlek/v1/" + string(product) + "/cert_chain"
		check = func(chain []byte) error { return e.verifyChain(r, leaf, firstCertificate(chain)) }
	}
	chain, err := e.loadOrFetch(ctx, name, sourceURL, check)
	if err != nil {
		return nil, err
	}
	if check != nil && check(chain) != nil {
		// Either AMD has a new issuer, or the leaf is bad. With a bad leaf the fetch fails too, and the cached chain stays.
		chain, err = e.fetch(ctx, name, sourceURL, check)
		if err != nil {
			return nil, err
		}
	}
	issuer := firstCertificate(chain)
	if issuer == nil {
		return nil, newError(fmt.Errorf("%w: %s is not a chain in PEM", ErrContent, name), "delete the file, then fetch it again")
	}
	return issuer, nil
}

// firstCertificate returns the DER of the first certificate in a PEM chain, which is AMD's intermediate, or nil.
func firstCertificate(chain []byte) []byte {
	block, _ := pem.Decode(chain)
	if block == nil {
		return nil
	}
	return block.Bytes
}

// verifyChain checks that the certificates chain to AMD's root key, and that leaf verifies the report. It needs a Client.
func (e *Endorser) verifyChain(r *snp.Report, leaf, issuer []byte) error {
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

// dropCached removes an unusable certificate from memory and disk, so that it is fetched again. Without a Client it does
// nothing, because an operator has supplied the files and they could not be replaced.
func (e *Endorser) dropCached(name string) {
	if e.config.Client == nil {
		return
	}
	delete(e.cache, name)
	if e.config.Dir == "" {
		return
	}
	if err := os.Remove(filepath.Join(e.config.Dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.config.Client.config.Logger.Warn("could not remove an unusable certificate from the disk; delete it", "file", name, "error", err)
	}
}

func amdTimeoutError(ctx context.Context) error {
	return newError(fmt.Errorf("%w: %w", ErrTimeout, ctx.Err()), "AMD's service issues one certificate every ten seconds: allow more time")
}

// vcekURL returns the URL of a VCEK or of the VCEKs' chain. It is empty if there is no Client, and thus nothing to fetch.
func (e *Endorser) vcekURL(product snp.Product, name string, query url.Values) string {
	if e.config.Client == nil {
		return ""
	}
	u := e.config.Client.config.AMDURL + "/vcek/v1/" + string(product) + "/" + name
	if query != nil {
		u += "?" + query.Encode()
	}
	return u
}

// chipIDForURL returns the chip ID in the form that AMD's service expects. For Turin, that is only the first 8 bytes.
func chipIDForURL(product snp.Product, r *snp.Report) string {
	if product == snp.Turin {
		return hex.EncodeToString(r.ChipID[:8])
	}
	return hex.EncodeToString(r.ChipID[:])
}

func tcbQuery(product snp.Product, r *snp.Report) url.Values {
	c := r.ReportedTCB.Components(product)
	number := func(n uint8) []string { return []string{strconv.Itoa(int(n))} }
	q := url.Values{
		"blSPL":    number(c.BootLoader),
		"teeSPL":   number(c.TEE),
		"snpSPL":   number(c.SNP),
		"ucodeSPL": number(c.Microcode),
	}
	if product == snp.Turin {
		q["fmcSPL"] = number(c.FMC)
	}
	return q
}

// vcekFileName returns the name of the cache file for a report's VCEK. It contains only a hash of the chip ID, because the
// ID identifies the machine.
func vcekFileName(product snp.Product, r *snp.Report) string {
	chip := sha256.Sum256(r.ChipID[:])
	return fmt.Sprintf("vcek-%s-%x-%x.der", product, chip[:8], r.ReportedTCB)
}

// loadOrFetch returns a certificate from memory or from the disk, or else downloads it with fetch.
func (e *Endorser) loadOrFetch(ctx context.Context, name, sourceURL string, check func([]byte) error) ([]byte, error) {
	if cached := e.cache[name]; cached != nil {
		return cached, nil
	}
	if e.config.Dir != "" {
		raw, _, err := readFile(filepath.Join(e.config.Dir, name), 4*snp.MaxCertificate)
		if err == nil {
			e.cache[name] = raw
			return raw, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return nil, diskError(err)
		}
	}
	if e.config.Client == nil {
		return nil, newError(fmt.Errorf("%w: %s", ErrNoBundle, name), "fetch it on a machine with network access, and copy it into the collateral directory")
	}
	return e.fetch(ctx, name, sourceURL, check)
}

// fetch downloads a certificate from the service, and caches it under the given name. The response must first pass check.
// A nil check marks a request for the chain of the VCEKs' issuer, which cannot be checked without a VCEK.
func (e *Endorser) fetch(ctx context.Context, name, sourceURL string, check func([]byte) error) ([]byte, error) {
	// The rate limit applies to the certificates of chips. The VCEK chain need not wait.
	isVCEKChain := check == nil
	get := e.getUnpaced
	if !isVCEKChain {
		get = e.getPaced
	}
	response, err := get(ctx, amdDocument(name, sourceURL, 4*snp.MaxCertificate))
	if err != nil {
		return nil, err
	}
	raw := bytes.TrimSpace(response.body)
	if !isVCEKChain {
		raw = response.body // not trimmed, because a VCEK is binary DER
		if err := check(raw); err != nil {
			return nil, response.decodeError(&attestError{ErrVerify, err})
		}
	}

	e.cache[name] = raw
	if e.config.Dir != "" {
		path := filepath.Join(e.config.Dir, name)
		if err := durable.Replace(path, raw, fileMode); err != nil {
			e.config.Client.config.Logger.Warn("could not cache an AMD certificate; it will be fetched again", "file", path, "error", err)
		}
	}
	return raw, nil
}

// getUnpaced makes a request with retries, which go on when ctx ends.
func (e *Endorser) getUnpaced(ctx context.Context, d document) (*reply, error) {
	c := e.config.Client
	detached, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.Timeout)
	defer cancel()
	return c.get(detached, d)
}

// getPaced makes at most one request per amdRequestInterval. It retries while the service answers that its rate limit was
// exceeded, until ctx ends. That end does not cancel a request, because its repetition would cost another interval.
func (e *Endorser) getPaced(ctx context.Context, d document) (*reply, error) {
	c := e.config.Client
	for {
		if pause.For(ctx, time.Until(e.nextRequest)) != nil || ctx.Err() != nil {
			return nil, amdTimeoutError(ctx)
		}
		response, err := c.getOnce(context.WithoutCancel(ctx), d) // limited by Config.AttemptTimeout
		e.nextRequest = time.Now().Add(amdRequestInterval)
		if err == nil {
			return response, nil
		}
		if !errors.Is(err.Err, ErrRateLimited) {
			return nil, err
		}
		e.nextRequest = time.Now().Add(max(amdRequestInterval, err.RetryAfter))
		c.config.Logger.Warn("waiting for the rate limit of AMD's service", "part", d.part, "until", e.nextRequest)
	}
}
