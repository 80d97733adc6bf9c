package platform

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/paste"
)

// SettingNames holds the flags or environment variables from which the fields of a Collateral come.
type SettingNames struct{ URL, AMDURL, CA string }

// settingNames returns the names for messages. The default is the keys of a configuration file.
func (c *Collateral) settingNames() SettingNames {
	return cmp.Or(c.Names, SettingNames{URL: "collateral.url", AMDURL: "collateral.amd_url", CA: "collateral.ca_file"})
}

// NewClient returns a client for the services that c names. Every command, daemon and program makes its client here. The caller
// sets the verifier in config, and may set limits. Errors wrap ErrConfig.
func (c *Collateral) NewClient(config pcs.Config) (*pcs.Client, error) {
	roots, err := c.loadRoots()
	if err != nil {
		setting := strings.TrimSpace(c.settingNames().CA + " " + c.CAFile)
		return nil, fmt.Errorf("%w: %s: %w", ErrConfig, setting, err)
	}
	config.RootCAs = roots
	config.BaseURL = c.URL
	config.AMDURL = c.AMDURL
	config.PlainHTTPUnsafe = c.PlainHTTPUnsafe
	client, err := pcs.NewClient(config)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrConfig, c.nameURLSettings(), err)
	}
	return client, nil
}

// nameURLSettings names the settings that can be at fault if a URL is refused.
func (c *Collateral) nameURLSettings() string {
	names := c.settingNames()
	switch {
	case c.AMDURL == "":
		return names.URL
	case c.URL == "":
		return names.AMDURL
	}
	return names.URL + " or " + names.AMDURL
}

// loadRoots returns the system's CAs together with the configured ones, or nil if none are configured. One client serves Intel's
// and AMD's machines, so the certificate of a PCCS must not displace the public CA of AMD's service.
func (c *Collateral) loadRoots() (*x509.CertPool, error) {
	if c.CAFile == "" && c.CA == "" {
		return nil, nil
	}
	roots, err := x509.SystemCertPool()
	if err != nil { // a minimal image may have no usable CAs
		roots = x509.NewCertPool()
	}
	raw := []byte(c.CA)
	if c.CAFile != "" {
		raw, err = durable.Read(c.CAFile, paste.MaxFile)
		if err != nil {
			return nil, err
		}
	}
	if err := paste.AddAuthorities(roots, raw); err != nil {
		return nil, err
	}
	return roots, nil
}

// AuthoritiesEnd returns the time at which the last certificate in CAFile expires, or zero if there is none. After that time,
// collateral can no longer be fetched.
func (c *Collateral) AuthoritiesEnd() (until time.Time) {
	if c.CAFile == "" {
		return until
	}
	raw, err := durable.Read(c.CAFile, paste.MaxFile)
	if err != nil {
		return until // NewClient reports this error
	}
	// For a bundle of all system CAs, Chain returns nothing, so there is no expiry. The operator does not renew those certificates.
	chain, _ := paste.Chain(raw)
	for block, rest := pem.Decode(chain); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && cert.NotAfter.After(until) {
			until = cert.NotAfter
		}
	}
	return until
}
