package pcs

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
)

// Where Intel serves collateral.
const (
	// IntelURL is the base URL of Intel's service.
	IntelURL = "https://api.trustedservices.intel.com"
	// IntelRootCRLURL is the distribution point that Intel's certificates name for the root's revocation list. It is not
	// part of the service's API.
	IntelRootCRLURL = "https://certificates.trustedservices.intel.com/IntelSGXRootCA.der"
)

// Config configures a Client. Only Verifier is required.
type Config struct {
	// Verifier verifies what is fetched, under its root of trust.
	Verifier *attest.Verifier
	// BaseURL is the service: IntelURL if empty, or a PCCS such as "https://pccs.example:8081". It may have a path prefix. It
	// may also end in /sgx/certification/v4, as it does in Intel's own configuration files.
	BaseURL string
	// RootCRLURL is the URL of the root's revocation list. Empty means IntelRootCRLURL when BaseURL is Intel's, and
	// PCCS's /sgx/certification/v4/rootcacrl below BaseURL otherwise.
	RootCRLURL string
	// AMDURL is the service for AMD's revocation lists and certificates. Empty means the constant AMDURL.
	AMDURL string
	// PlainHTTPUnsafe allows http:// URLs for hosts other than loopback. Collateral is signed, so a network attacker still
	// cannot forge it, but can observe it, withhold it, or serve an old set that is still valid. An APIKey is never sent in
	// the clear.
	PlainHTTPUnsafe bool
	// APIKey is the subscription key, if the service requires one. It is sent to BaseURL only.
	APIKey APIKey
	// RootCAs are the trusted roots for the service's TLS certificate; nil means the host's roots. The service's own
	// certificate may be one of them, and then need not contain the host name. A PCCS generates such a certificate for itself.
	RootCAs *x509.CertPool
	// HTTPClient, if set, makes the requests; RootCAs must then be nil. The Client uses a copy, with this package's redirect
	// policy and timeouts, and without a cookie jar.
	HTTPClient *http.Client
	// Timeout limits the fetch of a whole set, including retries and waits. AttemptTimeout limits one request. 0 means the
	// default.
	Timeout, AttemptTimeout time.Duration
	// Attempts is the maximum number of attempts for one request, 1 to 10; 0 means DefaultAttempts. Only transient failures
	// are retried: no response, a truncated response, 408, 429 and 5xx, and also 404 from a PCCS.
	Attempts int
	// Backoff is the wait before the second attempt, doubled before each further one up to 8 s; up to half of each wait is
	// random. 0 means DefaultBackoff.
	Backoff time.Duration
	// MaxRetryAfter is the longest wait in a Retry-After header that the Client honours. With a longer one the request
	// fails, and the error reports the wait that the service asked for. 0 means DefaultMaxRetryAfter.
	MaxRetryAfter time.Duration
	// Clock returns the time at which collateral is verified; nil means time.Now.
	Clock func() time.Time
	// Logger receives retries, at level debug, and warnings from the service; nil means no logging.
	Logger *slog.Logger
}

// Client fetches and verifies collateral for Intel's and AMD's machines. It does not cache; see Source. It is safe for
// concurrent use.
type Client struct {
	config  Config
	base    *url.URL
	rootCRL string
	http    *http.Client
}

// NewClient checks the configuration and fills in its defaults. It fails with ErrConfig.
func NewClient(config Config) (*Client, error) {
	if config.Verifier == nil {
		return nil, newError(fmt.Errorf("%w: no verifier", ErrConfig), "set Config.Verifier: nothing is fetched that cannot be verified")
	}
	c := &Client{config: config}
	if err := c.config.applyDefaults(); err != nil {
		return nil, err
	}

	base, err := parseBaseURL(c.config.BaseURL, &c.config)
	if err != nil {
		return nil, err
	}
	c.base = base
	if !c.config.APIKey.IsZero() && c.base.Scheme != "https" && !isLoopback(c.base) {
		return nil, newError(fmt.Errorf("%w: API key over plain http", ErrConfig), "use an https:// base URL, or leave the API key out")
	}
	amd, err := parseURL(c.config.AMDURL, &c.config)
	if err != nil {
		return nil, err
	}
	c.config.AMDURL = strings.TrimRight(amd.String(), "/")

	c.rootCRL = c.config.RootCRLURL
	switch {
	case c.rootCRL != "":
		if _, err := parseURL(c.rootCRL, &c.config); err != nil {
			return nil, err
		}
	case !c.usesPCCS():
		c.rootCRL = IntelRootCRLURL
	default:
		c.rootCRL = c.base.String() + "/sgx/certification/v4/rootcacrl"
	}
	c.http = c.config.newHTTPClient()
	return c, nil
}

// applyDefaults rejects invalid settings, and fills in the defaults.
func (c *Config) applyDefaults() error {
	bad := func(what string) error {
		return newError(fmt.Errorf("%w: %s", ErrConfig, what), "leave it out for the default")
	}
	switch {
	case c.Timeout < 0 || c.AttemptTimeout < 0 || c.Backoff < 0 || c.MaxRetryAfter < 0:
		return bad("negative duration")
	case c.Attempts < 0 || c.Attempts > maxAttempts:
		return bad(fmt.Sprintf("%d attempts, at most %d", c.Attempts, maxAttempts))
	case c.HTTPClient != nil && c.RootCAs != nil:
		return bad("both HTTPClient and RootCAs")
	}
	setDefault(&c.BaseURL, IntelURL)
	setDefault(&c.AMDURL, AMDURL)
	setDefault(&c.Timeout, DefaultTimeout)
	setDefault(&c.AttemptTimeout, DefaultAttemptTimeout)
	setDefault(&c.Attempts, DefaultAttempts)
	setDefault(&c.Backoff, DefaultBackoff)
	setDefault(&c.MaxRetryAfter, DefaultMaxRetryAfter)
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// parseURL parses a configured URL, and checks that requests may be sent to it.
func parseURL(raw string, c *Config) (*url.URL, error) {
	const hint = `give a URL such as "https://pccs.example:8081"`
	if len(raw) > maxURL {
		return nil, newError(fmt.Errorf("%w: URL of %d bytes", ErrConfig, len(raw)), hint)
	}
	u, err := url.Parse(raw)
	if err != nil || !isPlainURL(u) {
		// The URL may contain a password, so the error does not quote it.
		return nil, newError(fmt.Errorf("%w: not a plain URL with a host", ErrConfig), hint)
	}
	httpAllowed := isLoopback(u) || c.PlainHTTPUnsafe
	if u.Scheme == "https" || (u.Scheme == "http" && httpAllowed) {
		return u, nil
	}
	return nil, newError(fmt.Errorf("%w: scheme %.16q", ErrConfig, u.Scheme), "use https://")
}

// isPlainURL reports whether u has a host, and no credentials, query or fragment.
func isPlainURL(u *url.URL) bool {
	hasHost := u.Host != "" && u.Opaque == ""
	hasQuery := u.RawQuery != "" || u.ForceQuery
	return hasHost && !hasQuery && u.User == nil && u.Fragment == ""
}

// parseBaseURL parses the base URL, and removes the API's own path from its end.
func parseBaseURL(raw string, c *Config) (*url.URL, error) {
	u, err := parseURL(raw, c)
	if err != nil {
		return nil, err
	}
	path := strings.TrimRight(u.Path, "/")
	for _, tee := range []string{"sgx", "tdx"} {
		if strings.HasSuffix(path, "/"+tee+"/certification/v3") {
			return nil, newError(fmt.Errorf("%w: version 3 of the API", ErrConfig),
				"that version is discontinued; give the URL without a path, or with version 4")
		}
		path = strings.TrimSuffix(path, "/"+tee+"/certification/v4")
	}
	u.Path = path
	u.RawPath = ""
	return u, nil
}

// isLoopback reports whether a URL refers to this machine.
func isLoopback(u *url.URL) bool {
	ip := net.ParseIP(u.Hostname())
	return u.Hostname() == "localhost" || (ip != nil && ip.IsLoopback())
}

// newHTTPClient returns a copy of the configured HTTP client, or a new one, with this package's redirect policy.
func (c *Config) newHTTPClient() *http.Client {
	out := &http.Client{}
	if c.HTTPClient != nil {
		*out = *c.HTTPClient
	} else {
		out.Transport = newTransport(c.RootCAs)
	}
	out.CheckRedirect = checkRedirect
	out.Timeout = 0 // the context of each request limits its time
	out.Jar = nil
	return out
}

// checkRedirect allows up to maxRedirects redirects within the same scheme, host and port. No other server may learn the
// API key, or which platforms are being asked about.
func checkRedirect(next *http.Request, via []*http.Request) error {
	first := via[0].URL
	if len(via) > maxRedirects || next.URL.Scheme != first.Scheme || next.URL.Host != first.Host {
		return fmt.Errorf("%w: to %.64q", ErrRedirect, next.URL.Host)
	}
	return nil
}

// Set is one complete set of verified collateral, together with the request that it answers.
type Set struct {
	Request    Request
	Collateral *attest.Collateral
	PCKIssuer  []byte // the PEM chain (PCK CA, then root) that verified the PCK revocation list
	Report     *attest.CollateralReport
	Fetched    time.Time // when it came from the service, or was imported
}

// Fetch gets the parts of the collateral that r names (four from Intel, or one from AMD), and verifies them together.
func (c *Client) Fetch(ctx context.Context, r Request) (*Set, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	fetchParts := c.fetchIntelParts
	if r.TEE == attest.SNP {
		fetchParts = c.fetchAMDParts
	}
	collateral, issuer, err := fetchParts(ctx, r)
	if err != nil {
		return nil, err
	}
	now := c.config.Clock()
	report, err := verifySet(c.config.Verifier, collateral, issuer, r, now)
	if err != nil {
		return nil, err
	}
	return &Set{Request: r, Collateral: collateral, PCKIssuer: issuer, Report: report, Fetched: now}, nil
}

// fetchIntelParts fetches and decodes the four parts of Intel's collateral, and the chain of the PCK CA. It does not
// verify them.
func (c *Client) fetchIntelParts(ctx context.Context, r Request) (*attest.Collateral, []byte, error) {
	var out attest.Collateral
	var issuer, identityChain []byte
	info, identity, pckCRL, rootCRL := r.documents()
	steps := []struct {
		document
		body   *[]byte // receives the decoded body
		decode func([]byte) ([]byte, error)
		chain  *[]byte  // receives the issuer chain, if the part has one
		names  []string // of the headers that may carry the chain; a PCCS may use an older name
	}{
		{info, &out.TCBInfo, decodeJSON, &out.TCBSigningChain, []string{"TCB-Info-Issuer-Chain", "SGX-TCB-Info-Issuer-Chain"}},
		{identity, &out.QEIdentity, decodeJSON, &identityChain, []string{"SGX-Enclave-Identity-Issuer-Chain"}},
		{pckCRL, &out.PCKCRL, decodeCRL, &issuer, []string{"SGX-PCK-CRL-Issuer-Chain"}},
		{rootCRL, &out.RootCRL, decodeCRL, nil, nil},
	}
	for _, step := range steps {
		response, err := c.get(ctx, step.document)
		if err != nil {
			return nil, nil, err
		}
		*step.body, err = step.decode(response.body)
		if err != nil {
			return nil, nil, response.decodeError(err)
		}
		if step.chain == nil {
			continue
		}
		*step.chain, err = chainFromHeader(response.header, step.names...)
		if err != nil {
			return nil, nil, response.decodeError(err)
		}
	}
	if err := checkSameSigner(out.TCBSigningChain, identityChain); err != nil {
		return nil, nil, newError(err, "a cache renewed one part and not the other: have it refresh both, then fetch again")
	}
	return &out, issuer, nil
}

// unlimitedGrace is a grace period that in effect ignores the expiry of collateral. Verifying with it distinguishes expired
// collateral from a forgery, as long as the certificates are still valid.
const unlimitedGrace = 50 * 365 * 24 * time.Hour

// verifySet verifies a set, and checks that it matches r. For genuine collateral that has expired, it returns both the
// report and ErrExpired.
func verifySet(v *attest.Verifier, c *attest.Collateral, issuer []byte, r Request, now time.Time) (*attest.CollateralReport, error) {
	report, err := v.VerifyCollateral(c, issuer, now)
	var expired error
	if err != nil {
		// If the set verifies once expiry is ignored, it is genuine, and has merely expired.
		var graceErr error
		report, graceErr = v.VerifyCollateral(c, issuer, now, attest.WithGrace(unlimitedGrace))
		if graceErr != nil {
			hint := "if the verifier's root is the service's, someone changed the collateral: fetch it from Intel's service directly"
			if errors.Is(err, attest.ErrClock) {
				hint = "set the clock: this machine's is behind the signer's"
			}
			return nil, newError(&attestError{ErrVerify, err}, hint)
		}
		expired = newError(&attestError{ErrExpired, err},
			"fetch it again; if the service keeps serving it, have the cache refreshed, and check this machine's clock")
	}

	mismatch := func(format string, args ...any) (*attest.CollateralReport, error) {
		return nil, newError(fmt.Errorf("%w: "+format, append([]any{ErrMismatch}, args...)...),
			"the service or file returned different collateral than requested; use another source")
	}
	switch {
	case report.TEE != r.TEE:
		return mismatch("TEE %s, asked for %s", report.TEE, r.TEE)
	case report.FMSPC != r.FMSPC:
		return mismatch("FMSPC %x, asked for %x", report.FMSPC, r.FMSPC)
	case report.CA != r.CA:
		return mismatch("revocation list of the %s CA, asked for %s", report.CA, r.CA)
	case r.Evaluation != 0 && (report.Set.TCBEvaluation != r.Evaluation || report.Set.QEEvaluation != r.Evaluation):
		return mismatch("evaluation numbers %d and %d, asked for %d", report.Set.TCBEvaluation, report.Set.QEEvaluation, r.Evaluation)
	}
	return report, expired
}

// asError returns the *Error in err's chain, or wraps err in a new one.
func asError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	return newError(err, "")
}
