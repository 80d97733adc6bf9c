package logapi

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// Errors of a Client.
var (
	ErrUnreachable = errors.New("cannot reach the guest's log server")
	ErrWrongGuest  = errors.New("the server is not the log server of the expected guest")
	ErrExpired     = errors.New("the guest's certificate has expired")
	ErrIncomplete  = errors.New("the response is incomplete")
)

// maxServices limits the list that a client keeps in memory. A guest has far fewer services.
const maxServices = 1024

// Guest says where a guest is, and how to recognise it.
type Guest struct {
	Address     string              // HOST:PORT
	Policy      string              // TEAM/NAME
	Authorities []*x509.Certificate // the cluster's CA certificates
	Now         time.Time
	// AllowExpiredUnsafe also accepts a guest that the policy allowed at some time in the past.
	AllowExpiredUnsafe bool
	// Timeout limits each wait for the guest. A guest that has nothing to report sends padding every second.
	Timeout time.Duration
}

// Client reads from one guest.
type Client struct {
	address   string
	signature string
	transport *http.Transport
}

// NewClient generates a TLS key, and calls sign for the reader's SSH signature. It does not connect yet, so sign may take its time
// to ask for a passphrase.
func NewClient(guest Guest, sign func(statement []byte) ([]byte, error)) (*Client, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	certificate, err := manageapi.Certificate(key)
	if err != nil {
		return nil, err
	}
	signature, err := sign(Statement(certificate.Leaf))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		DialContext:            guest.dial,
		DisableKeepAlives:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: 16 << 10,
		TLSClientConfig: &tls.Config{
			MinVersion:         tls.VersionTLS13,
			Certificates:       []tls.Certificate{certificate},
			InsecureSkipVerify: true, // verifyCertificate checks the chain, and the policy in place of a host name
			VerifyConnection:   guest.verifyCertificate,
		},
	}
	return &Client{address: guest.Address, signature: base64.StdEncoding.EncodeToString(signature), transport: transport}, nil
}

func (g Guest) verifyCertificate(state tls.ConnectionState) error {
	leaf := state.PeerCertificates[0]
	options := x509.VerifyOptions{Roots: poolOf(g.Authorities), Intermediates: poolOf(state.PeerCertificates[1:]), CurrentTime: g.Now}
	expired := g.Now.After(leaf.NotAfter)
	if expired { // report the expiry only of an otherwise valid certificate
		options.CurrentTime = leaf.NotAfter
	}
	if _, err := leaf.Verify(options); err != nil {
		return fmt.Errorf("%w: it has no valid certificate from this cluster: %w", ErrWrongGuest, err)
	}
	if len(leaf.URIs) != 1 {
		return fmt.Errorf("%w: its certificate names no policy", ErrWrongGuest)
	}
	if policy := strings.TrimPrefix(leaf.URIs[0].Path, "/"); policy != g.Policy {
		return fmt.Errorf("%w: it has the policy %s, and not %s", ErrWrongGuest, policy, g.Policy)
	}
	if expired && !g.AllowExpiredUnsafe {
		return fmt.Errorf("%w: it was valid until %s", ErrExpired, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

// poolOf never returns nil, which would select the system's roots.
func poolOf(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

func (g Guest) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: g.Timeout}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return readTimeoutConn{conn, g.Timeout}, nil
}

// readTimeoutConn limits each read, so that a blocked connection does not look like a quiet service.
type readTimeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (c readTimeoutConn) Read(p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

// Services returns the state of each service.
func (c *Client) Services(ctx context.Context) ([]Service, error) {
	var services []Service
	err := readValues(ctx, c, ServicesPath, func(s Service) error {
		if len(services) == maxServices {
			return fmt.Errorf("the guest lists more than %d services", maxServices)
		}
		services = append(services, s)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return services, nil
}

// Logs passes the selected entries to use, the oldest first. It returns nil only if it has received all of them.
func (c *Client) Logs(ctx context.Context, query Query, use func(Entry) error) error {
	return readValues(ctx, c, LogsPath+"?"+query.encode(), use)
}

func readValues[T any](ctx context.Context, c *Client, path string, use func(T) error) error {
	response, err := c.sendRequest(ctx, path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := checkResponse(response); err != nil {
		return err
	}
	lines := bufio.NewReaderSize(response.Body, MaxLine)
	for {
		line, err := lines.ReadSlice('\n')
		if err == io.EOF && len(line) == 0 { // only after HTTP's last chunk, which the host cannot forge
			break
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrIncomplete, err)
		}
		if len(line) == 1 {
			continue
		}
		var value T
		if err := json.Unmarshal(line, &value); err != nil {
			return fmt.Errorf("the guest's response is malformed: %w", err)
		}
		if err := use(value); err != nil {
			return err
		}
	}
	if failure := response.Trailer.Get(FailureTrailer); failure != "" {
		return fmt.Errorf("%w: %s", ErrIncomplete, failure)
	}
	return nil
}

func (c *Client) sendRequest(ctx context.Context, path string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+c.address+path, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set(SignatureHeader, c.signature)
	response, err := c.transport.RoundTrip(request)
	if err == nil || errors.Is(err, ErrWrongGuest) || errors.Is(err, ErrExpired) {
		return response, err
	}
	return nil, fmt.Errorf("%w at %s: %w", ErrUnreachable, c.address, err)
}

func checkResponse(response *http.Response) error {
	if response.StatusCode == http.StatusOK && response.Header.Get("Content-Type") == ContentType {
		return nil
	}
	var problem struct{ Detail string }
	err := json.NewDecoder(io.LimitReader(response.Body, MaxText)).Decode(&problem)
	if err != nil || problem.Detail == "" {
		return fmt.Errorf("%w: another service of the guest has answered, with the status %d", ErrWrongGuest, response.StatusCode)
	}
	return fmt.Errorf("the guest refused the request: %s", problem.Detail)
}
