package daemon

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/internal/threads"
)

const (
	maxPEM      = 256 << 10        // bytes of a certificate with its chain, or of a key
	lookAgain   = 30 * time.Second // for a renewed certificate
	expiresSoon = 7 * 24 * time.Hour
	tellAgain   = 24 * time.Hour // that nobody renews it
)

// Certificate is a certificate in files, which whoever renews it replaces while the program runs.
type Certificate struct {
	chain, key string // names of the files
	log        *slog.Logger
	clock      func() time.Time

	mu      sync.Mutex // guards what follows
	read    []byte     // the content of the files
	current *tls.Certificate
	looked  time.Time
	looking bool
	told    time.Time
}

// OpenCertificate reads a certificate with its chain, and its key, both PEM. It can be used with an error, too: then it looks for the
// files whenever somebody connects, and refuses them until there is a certificate.
func OpenCertificate(chain, key string, log *slog.Logger) (*Certificate, error) {
	c := &Certificate{chain: chain, key: key, log: log, clock: time.Now}
	return c, c.look()
}

// get is for tls.Config. Now and then a caller looks for a newer certificate; the others have the one at hand meanwhile.
func (c *Certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	none := c.current == nil
	due := !c.looking && (none || c.clock().Sub(c.looked) >= lookAgain)
	c.looking = c.looking || due
	c.mu.Unlock()
	if due {
		c.renew(none)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == nil {
		return nil, errNoCertificate
	}
	return c.current, nil
}

// renew is for the caller that has set looking. With none, there was no certificate before.
func (c *Certificate) renew(none bool) {
	if err := c.look(); err != nil && !none { // half of it may be there: whoever renews it writes two files
		c.log.Warn("the renewed certificate cannot be used; still serving the previous one", "reason", err)
	}
}

var errNoCertificate = errors.New("there is no certificate for the public address yet")

// look reads the files, and takes what is in them if it is new and whole.
func (c *Certificate) look() error {
	chain, key, err := c.files()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.looked, c.looking = c.clock(), false
	content := bytes.Join([][]byte{chain, key}, []byte{0})
	if err != nil {
		return err
	}
	if bytes.Equal(content, c.read) {
		if c.current.Leaf.NotAfter.Sub(c.looked) < expiresSoon && c.looked.Sub(c.told) >= tellAgain {
			c.tell()
		}
		return nil
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return fmt.Errorf("%s and %s: %w", c.chain, c.key, err)
	}
	c.read, c.current = content, &pair
	c.tell()
	return nil
}

// tell says how long the certificate lasts.
func (c *Certificate) tell() {
	c.told = c.looked
	leaf := c.current.Leaf
	if leaf.NotAfter.Sub(c.looked) < expiresSoon {
		c.log.Warn("the certificate for the public address has to be renewed", "file", c.chain, "expires", leaf.NotAfter)
		return
	}
	c.log.Info("loaded the certificate for the public address", "file", c.chain, "names", leaf.DNSNames, "expires", leaf.NotAfter)
}

// pair reads the files for once.
func (c *Certificate) pair() (*tls.Certificate, error) {
	chain, key, err := c.files()
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("%s and %s: %w", c.chain, c.key, err)
	}
	return &pair, nil
}

func (c *Certificate) files() (chain, key []byte, err error) {
	if chain, err = readPEM(c.chain); err == nil {
		key, err = readPEM(c.key)
	}
	return chain, key, err
}

func readPEM(name string) ([]byte, error) {
	raw, err := threads.Hold(func() ([]byte, error) { return durable.ReadStart(name, maxPEM+1) })
	if err != nil {
		return nil, err
	}
	if len(raw) > maxPEM {
		return nil, fmt.Errorf("%w: %s: more than %d bytes; name a PEM file", ErrConfig, name, maxPEM)
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrConfig, name, err)
	}
	return text, nil
}

// End is when the certificate ends that a caller would get now; zero while there is none.
func (c *Certificate) End() time.Time {
	current, err := c.get(nil)
	if err != nil {
		return time.Time{}
	}
	return current.Leaf.NotAfter
}

// LastEnd is End for callers that must not wait for the disk. A renewal shows in a later call.
func (c *Certificate) LastEnd() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.looking && c.clock().Sub(c.looked) >= lookAgain {
		c.looking = true
		go c.renew(c.current == nil)
	}
	if c.current == nil {
		return time.Time{}
	}
	return c.current.Leaf.NotAfter
}
