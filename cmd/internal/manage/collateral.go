package manage

import (
	"bytes"
	"cmp"
	"encoding/pem"
	"errors"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

// CollateralRule describes the sections that AllowsCollateral accepts.
const CollateralRule = "collateral: {dir: collateral}, optionally with offline, or with https URLs and ca_file: " + manageapi.PCCSCAFile

// AllowsCollateral reports whether a configuration from the network may have this collateral section. The metadata
// services of clouds use plain HTTP at link-local addresses, so it refuses both plain HTTP and such addresses.
func AllowsCollateral(c platform.Collateral) bool {
	for _, text := range []string{c.URL, c.AMDURL} {
		if text != "" && !isAllowedURL(text) {
			return false
		}
	}
	if c == (platform.Collateral{}) {
		return true
	}
	allowedCAFile := c.CAFile == "" || c.CAFile == manageapi.PCCSCAFile
	return c.Dir == manageapi.CollateralDir && !c.PlainHTTPUnsafe && allowedCAFile
}

// isAllowedURL reports whether text is an HTTPS URL with a host that is not link-local.
func isAllowedURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return false
	}
	return u.Scheme == "https" && u.Hostname() != "" && !IsLinkLocal(u.Hostname())
}

// IsLinkLocal reports whether a host is a literal link-local address.
func IsLinkLocal(host string) bool {
	ip, _ := netip.ParseAddr(host)
	return ip.Unmap().IsLinkLocalUnicast()
}

// CollateralSourceEntry is an extra key in Status.Files and Status.Started, like SettingsEntry. Its value is the result of
// HashCollateralSource.
const CollateralSourceEntry = "config.collateral-source"

// ParseCollateralSection returns the collateral section of a configuration, and ignores the rest.
func ParseCollateralSection(config []byte) (platform.Collateral, error) {
	var c struct{ Collateral platform.Collateral }
	err := yaml.Unmarshal(config, &c)
	return c.Collateral, err
}

// HashCollateralSource returns a hash of the settings that decide whether a daemon can obtain Intel's collateral. ca is the
// content of manageapi.PCCSCAFile. The hash depends neither on the spelling of the URL, nor on the layout of that file.
func HashCollateralSource(c platform.Collateral, ca []byte) api.ID {
	source := struct {
		URL          string   `yaml:"url"`
		Certificates [][]byte `yaml:"certificates"`
		Offline      bool     `yaml:"offline"`
	}{URL: normalizeServiceURL(c.URL), Offline: c.Offline}
	if c.CAFile == manageapi.PCCSCAFile {
		source.Certificates = sortedCertificates(ca)
	}
	return HashSettings(source)
}

// normalizeServiceURL returns the same text for URLs with which a pcs.Client makes the same requests.
func normalizeServiceURL(text string) string {
	u, err := url.Parse(cmp.Or(text, pcs.IntelURL))
	if err != nil {
		return text
	}
	path := strings.TrimRight(u.Path, "/")
	path = strings.TrimSuffix(path, "/sgx/certification/v4")
	path = strings.TrimSuffix(path, "/tdx/certification/v4")
	host := strings.TrimSuffix(strings.ToLower(u.Host), ":443")
	return u.Scheme + "://" + host + path
}

// sortedCertificates returns the DER of the certificates in a file, sorted and without duplicates.
func sortedCertificates(file []byte) (ders [][]byte) {
	if plain, err := paste.Chain(file); err == nil { // it refuses a whole trust store, but those are plain PEM already
		file = plain
	}
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			ders = append(ders, block.Bytes)
		}
	}
	slices.SortFunc(ders, bytes.Compare)
	return slices.CompactFunc(ders, bytes.Equal)
}

// importCollateral verifies and stores bundles. It skips a bundle that is older than the stored one.
func importCollateral(folder manageapi.Folder, bundles []manageapi.Bundle, update pcs.Update, place *platform.Place) error {
	path, err := folder.Path(manageapi.CollateralDir)
	if err != nil {
		return err
	}
	verifier, verifierErr := attest.NewVerifier(attest.Config{Root: place.Root})
	mkdirErr := durable.MkdirAll(path, 0o700)
	if err := errors.Join(verifierErr, mkdirErr); err != nil {
		return err
	}
	dir, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: path, Verifier: verifier, Update: update, Clock: place.Clock})
	if err != nil {
		return err
	}
	for _, b := range bundles {
		if _, err := dir.Import(b.Bundle, b.Issuer); err != nil && !errors.Is(err, pcs.ErrRollback) {
			return err
		}
	}
	return nil
}
