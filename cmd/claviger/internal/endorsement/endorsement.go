package endorsement

import (
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gcefirmware"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// Endorsement holds the contents of a verified launch endorsement.
type Endorsement struct {
	Signer    string    `json:"signer"` // a description of the signer, for people
	Simulated bool      `json:"simulated,omitempty"`
	Signed    time.Time `json:"signed"`
	Digest    string    `json:"sha384"` // of the firmware's file
	Launches  []launch  `json:"launches"`
}

// launch is the launch measurement for VMs of one TEE type and size.
type launch struct {
	TEE         attest.TEE `json:"tee"`
	SVN         uint32     `json:"svn"`
	Memory      uint32     `json:"memory_gib,omitempty"` // TDX; 0 means any size
	VCPUs       uint32     `json:"vcpus,omitempty"`      // SEV-SNP
	Measurement string     `json:"measurement"`
}

func (l launch) describeSize() string {
	switch {
	case l.TEE == attest.SNP:
		return fmt.Sprintf("%d vCPUs", l.VCPUs)
	case l.Memory == 0:
		return "any memory"
	}
	return fmt.Sprintf("%d GiB", l.Memory)
}

// WriteText prints the endorsement as a table.
func (e *Endorsement) WriteText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("signed", "by %s on %s", e.Signer, e.Signed.Format(time.DateOnly))
	table.Add("firmware", "SHA-384 %s", e.Digest)
	for _, l := range e.Launches {
		table.Add(string(l.TEE), "%s  security version %d, %s", l.Measurement, l.SVN, l.describeSize())
	}
}

// RootFlag is the value of --root: a file with a root certificate that replaces the built-in one.
type RootFlag string

const maxRootFile = 16 << 10

// Register adds --root.
func (f *RootFlag) Register(flags *pflag.FlagSet) {
	flags.StringVar((*string)(f), "root", "", "`file` with a root certificate to trust in place of the one that is built in, "+gcefirmware.RootURL)
}

// loadRoot returns the root certificate to trust, or nil for Google's built-in root. It also returns a description of who
// signs under that root.
func (f RootFlag) loadRoot(s *cli.Streams, world *sim.World) (root *x509.Certificate, signer string, err error) {
	switch {
	case f == "" && world == nil:
		return nil, "Google", nil
	case f == "":
		root, err = x509.ParseCertificate(world.PKI().RootCertificate())
		return root, "the SIMULATED provider", err
	}
	der, err := s.ReadFile(string(f), maxRootFile)
	if err != nil {
		return nil, "", err
	}
	if block, _ := pem.Decode(der); block != nil {
		der = block.Bytes
	}
	root, err = x509.ParseCertificate(der)
	if err != nil {
		return nil, "", cli.Usagef("--root: %s is not a valid certificate in DER or PEM: %w", f, err)
	}
	if gcefirmware.IsGoogleRoot(der) {
		return root, "Google", nil
	}
	return root, fmt.Sprintf("a key below the root in %s, which is NOT Google's known root,", f), nil
}

// Verify reads and verifies the endorsement in a file. In a simulated world, the world's provider takes the place
// of Google.
func (f RootFlag) Verify(s *cli.Streams, name string, world *sim.World) (*Endorsement, error) {
	root, signer, err := f.loadRoot(s, world)
	if err != nil {
		return nil, err
	}
	raw, err := s.ReadFile(name, gcefirmware.MaxSize)
	if err != nil {
		return nil, err
	}
	simulated := world != nil && f == ""
	target := connect.Target{World: world} // only for its clock, which is the world's in a simulation
	fw, err := gcefirmware.Verify(raw, root, target.Now())
	switch {
	case errors.Is(err, gcefirmware.ErrRoot):
		return nil, fmt.Errorf("%s: %w. If Google has a new root, fetch it from pki.goog and name it with --root", name, err)
	case err != nil && simulated:
		return nil, fmt.Errorf("%s: %w. In a simulated world, only endorsements of 'claviger sim firmware --announce' are accepted", name, err)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	e := &Endorsement{Signer: signer, Simulated: simulated, Signed: fw.Signed, Digest: hex.EncodeToString(fw.Digest[:])}
	for _, v := range fw.TDX.Values {
		e.Launches = append(e.Launches, launch{TEE: attest.TDX, SVN: fw.TDX.SVN, Memory: v.Size, Measurement: hex.EncodeToString(v.Measurement[:])})
	}
	for _, v := range fw.SNP.Values {
		e.Launches = append(e.Launches, launch{TEE: attest.SNP, SVN: fw.SNP.SVN, VCPUs: v.Size, Measurement: hex.EncodeToString(v.Measurement[:])})
	}
	return e, nil
}

// EndorsedTokens verifies the endorsement in a file, and returns its measurements as constraint tokens. world is nil unless
// the cluster is simulated.
func EndorsedTokens(s *cli.Streams, file string, world *sim.World) (tokens []string, err error) {
	e, err := RootFlag("").Verify(s, file, world)
	if err != nil {
		return nil, err
	}
	for _, l := range e.Launches {
		prefix := "TD:"
		if l.TEE == attest.SNP {
			prefix = "SNP:"
		}
		tokens = append(tokens, prefix+l.Measurement)
	}
	return tokens, nil
}
