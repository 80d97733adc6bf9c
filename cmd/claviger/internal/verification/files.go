package verification

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/paste"
)

// Files holds the file names for one verification. Its JSON keys are those of an input line of 'quote verify --batch'.
type Files struct {
	Quote      string `json:"quote"`
	TCBInfo    string `json:"tcb_info"`
	QEIdentity string `json:"qe_identity"`
	PCKCRL     string `json:"pck_crl"`
	RootCRL    string `json:"root_crl"`
	TCBChain   string `json:"tcb_chain"`
	AMDCRL     string `json:"amd_crl"` // for AMD evidence; replaces the five Intel files
}

// RegisterCollateral adds a flag for each part of the collateral.
func (f *Files) RegisterCollateral(flags *pflag.FlagSet) {
	flags.StringVar(&f.TCBInfo, "tcb-info", "", "TCB info `file`: the signed JSON envelope")
	flags.StringVar(&f.QEIdentity, "qe-identity", "", "QE identity `file`: the signed JSON envelope")
	flags.StringVar(&f.PCKCRL, "pck-crl", "", "PCK CA revocation list `file`, DER or PEM")
	flags.StringVar(&f.RootCRL, "root-crl", "", "root CA revocation list `file`, DER or PEM")
	flags.StringVar(&f.TCBChain, "tcb-chain", "", "TCB signing chain `file`, PEM, leaf first")
	flags.StringVar(&f.AMDCRL, "amd-crl", "", "AMD's revocation list `file`, DER or PEM; the only collateral that AMD evidence needs")
}

// FlagName returns the flag that corresponds to a JSON key of Files.
func FlagName(key string) string { return "--" + strings.ReplaceAll(key, "_", "-") }

// Missing returns a usage error if a required file is not given, or if Intel's and AMD's collateral are mixed. For the
// error message, userName converts a JSON key of Files to the flag or key that the user would write.
func (f *Files) Missing(userName func(key string) string) error {
	parts := []struct{ value, key string }{
		{f.Quote, "quote"},
		{f.TCBInfo, "tcb_info"},
		{f.QEIdentity, "qe_identity"},
		{f.PCKCRL, "pck_crl"},
		{f.RootCRL, "root_crl"},
		{f.TCBChain, "tcb_chain"},
	}
	if f.AMDCRL != "" {
		quote, intelParts := parts[:1], parts[1:]
		for _, part := range intelParts {
			if part.value != "" {
				return cli.Usagef("%s is Intel's and %s is AMD's: give the collateral of one vendor", userName(part.key), userName("amd_crl"))
			}
		}
		parts = quote // nothing else is required besides AMD's list
	}
	for _, part := range parts {
		if part.value == "" {
			return cli.Usagef("%s is missing; specify its file", userName(part.key))
		}
	}
	return nil
}

// Collateral loads the parts whose files are given, and leaves the others empty. Relative names are resolved against base.
// The size of each file is limited, and an error names the file.
func (f *Files) Collateral(s *cli.Streams, base string) (*attest.Collateral, error) {
	return f.Parts(base, func(path string, form *files.Form[[]byte]) ([]byte, error) { return files.Read(s, path, *form) })
}

// Parts is like Collateral, but the caller supplies the function that reads a file. That function receives the file's path,
// and the form in which to decode its contents.
func (f *Files) Parts(base string, readFile func(path string, form *files.Form[[]byte]) ([]byte, error)) (*attest.Collateral, error) {
	c := &attest.Collateral{}
	for _, part := range []struct {
		name string
		form *files.Form[[]byte]
		into *[]byte
	}{
		{f.TCBInfo, &files.Document, &c.TCBInfo},
		{f.QEIdentity, &files.Document, &c.QEIdentity},
		{f.PCKCRL, &files.CRL, &c.PCKCRL},
		{f.RootCRL, &files.CRL, &c.RootCRL},
		{f.TCBChain, &files.Chain, &c.TCBSigningChain},
		{f.AMDCRL, &files.CRL, &c.AMDCRL},
	} {
		if part.name == "" {
			continue
		}
		raw, err := readFile(cli.Below(base, part.name), part.form)
		if err != nil {
			return nil, err
		}
		*part.into = raw
	}
	return c, nil
}

var errRoot = errors.New("want one PEM block: a CERTIFICATE or a PUBLIC KEY on P-256; leave --root out for real hardware, because the roots of Intel, AMD and AWS are built in")

// ReadRoot returns the root of trust in a PEM file, or Intel's root if name is empty. Any key other than Intel's is treated
// as simulated, so that the resulting claims state that the evidence proves nothing about hardware.
func ReadRoot(s *cli.Streams, name string) (attest.Root, error) {
	intel := attest.IntelRoot()
	if name == "" {
		return intel, nil
	}
	raw, err := s.ReadText(name, paste.MaxFile)
	if err != nil {
		return attest.Root{}, err
	}
	key, err := parseRoot(raw)
	if err != nil {
		return attest.Root{}, fmt.Errorf("%s: %w", name, err)
	}
	if key.Equal(intel.Key) {
		return intel, nil
	}
	return attest.SimulatedRoot(key), nil
}

func parseRoot(raw []byte) (*ecdsa.PublicKey, error) {
	block, rest := pem.Decode(raw)
	if block == nil {
		return nil, errRoot
	}
	if more, _ := pem.Decode(rest); more != nil {
		return nil, errRoot
	}
	var key any
	switch block.Type {
	case "CERTIFICATE":
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errRoot, err)
		}
		key = cert.PublicKey
	case "PUBLIC KEY":
		parsed, err := x509.ParsePKIXPublicKey(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errRoot, err)
		}
		key = parsed
	}
	ec, ok := key.(*ecdsa.PublicKey)
	if !ok || ec.Curve != elliptic.P256() {
		return nil, errRoot
	}
	return ec, nil
}

// WriteRoot writes the public key of a root to a PEM file that --root accepts.
func WriteRoot(name string, root attest.Root) error {
	der, err := x509.MarshalPKIXPublicKey(root.Key)
	if err != nil {
		return err
	}
	return files.Replace(name, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
}

// MaxKeyFile is the maximum size of an API key file, in bytes.
const MaxKeyFile = 1 << 10
