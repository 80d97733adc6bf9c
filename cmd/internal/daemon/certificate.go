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
	maxPEM                = 256 << 10        // bytes of a certificate with its chain, or of a key
	reloadInterval        = 30 * time.Second // how often the files are checked for a renewed certificate
	expiresSoon           = 7 * 24 * time.Hour
	expiryWarningInterval = 24 * time.Hour // how often the warning about the expiry is repeated
)

// Certificate is a TLS certificate that is loaded from files. It picks up a renewed certificate without a restart.
type Certificate struct {
	chain, key string // names of the files
	log        *slog.Logger
	clock      func() time.Time

	mu        sync.Mutex // guards what follows
	content   []byte     // of both files, as last loaded
	current   *tls.Certificate
	checkedAt time.Time // when the files were last read
	reloading bool      // a goroutine is reading the files
	loggedAt  time.Time // when the expiry was last logged
}

// OpenCertificate reads a certificate chain and its key from PEM files. The returned Certificate is usable even if there is
// an error: it then tries the files again for each connection, and refuses connections until they can be loaded.
func OpenCertificate(chain, key string, log *slog.Logger) (*Certificate, error) {
	c := &Certificate{chain: chain, key: key, log: log, clock: time.Now}
	return c, c.reload()
}

// getCertificate implements tls.Config.GetCertificate. When a reload is due, one caller performs it, while the other
// callers get the current certificate.
func (c *Certificate) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	missing := c.current == nil
	due := !c.reloading && (missing || c.clock().Sub(c.checkedAt) >= reloadInterval)
	if due {
		c.reloading = true
	}
	c.mu.Unlock()
	if due {
		c.reloadAndLog(missing)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == nil {
		return nil, errNoCertificate
	}
	return c.current, nil
}

// reloadAndLog calls reload, and logs a failure. If missing is set, there was no certificate before, and nothing is logged.
// The caller has set c.reloading.
func (c *Certificate) reloadAndLog(missing bool) {
	if err := c.reload(); err != nil && !missing { // a renewal may have replaced only one of the two files so far
		c.log.Warn("the renewed certificate cannot be used; still serving the previous one", "reason", err)
	}
}

var errNoCertificate = errors.New("there is no certificate for the public address yet")

// reload reads the files. If they have changed and form a valid pair, it replaces the current certificate.
func (c *Certificate) reload() error {
	chain, key, err := c.readFiles()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkedAt = c.clock()
	c.reloading = false
	content := bytes.Join([][]byte{chain, key}, []byte{0}) // only for the comparison with the last load
	if err != nil {
		return err
	}
	if bytes.Equal(content, c.content) {
		if c.current.Leaf.NotAfter.Sub(c.checkedAt) < expiresSoon && c.checkedAt.Sub(c.loggedAt) >= expiryWarningInterval {
			c.logExpiry()
		}
		return nil
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return fmt.Errorf("%s and %s: %w", c.chain, c.key, err)
	}
	c.content = content
	c.current = &pair
	c.logExpiry()
	return nil
}

// logExpiry logs when the certificate expires, as a warning if that is soon. The caller holds c.mu.
func (c *Certificate) logExpiry() {
	c.loggedAt = c.checkedAt
	leaf := c.current.Leaf
	if leaf.NotAfter.Sub(c.checkedAt) < expiresSoon {
		c.log.Warn("the certificate for the public address has to be renewed", "file", c.chain, "expires", leaf.NotAfter)
		return
	}
	c.log.Info("loaded the certificate for the public address", "file", c.chain, "names", leaf.DNSNames, "expires", leaf.NotAfter)
}

// loadKeyPair reads and parses the files, without changing the current certificate.
func (c *Certificate) loadKeyPair() (*tls.Certificate, error) {
	chain, key, err := c.readFiles()
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("%s and %s: %w", c.chain, c.key, err)
	}
	return &pair, nil
}

func (c *Certificate) readFiles() (chain, key []byte, err error) {
	chain, err = readPEM(c.chain)
	if err != nil {
		return chain, nil, err
	}
	key, err = readPEM(c.key)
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

// End returns the expiry of the certificate that a client would get now, or the zero time if there is none. It may read
// the files.
func (c *Certificate) End() time.Time {
	current, err := c.getCertificate(nil)
	if err != nil {
		return time.Time{}
	}
	return current.Leaf.NotAfter
}

// LastEnd is like End, but never waits for the disk. It reloads in the background, so a renewal appears in a later call.
func (c *Certificate) LastEnd() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.reloading && c.clock().Sub(c.checkedAt) >= reloadInterval {
		c.reloading = true
		go c.reloadAndLog(c.current == nil)
	}
	if c.current == nil {
		return time.Time{}
	}
	return c.current.Leaf.NotAfter
}
