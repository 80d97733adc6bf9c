// Package collateral implements 'claviger collateral', which fetches, shows, exports and imports the collateral that quote
// verification needs. Package verification has the flags that it shares with other commands.
package collateral

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger collateral' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("collateral", "Fetch, transfer and inspect collateral: TCB info, QE identity, revocation lists",
		collateralFetchCommand(s), collateralExportCommand(s), collateralImportCommand(s), collateralShowCommand(s))
}

// part describes one piece of collateral. Nothing in it is verified.
type part struct {
	Kind       string     `json:"kind"` // tcb_info, qe_identity, pck_crl, root_crl, tcb_signing_certificate, amd_crl
	ID         string     `json:"id,omitempty"`
	Version    int        `json:"version,omitempty"`
	FMSPC      string     `json:"fmspc,omitempty"`
	IssueDate  time.Time  `json:"issue_date"`
	NextUpdate time.Time  `json:"next_update"`
	DaysLeft   int        `json:"days_left"` // whole days until NextUpdate, negative once it has passed
	Evaluation *int       `json:"tcb_evaluation_data_number,omitempty"`
	CRLNumber  string     `json:"crl_number,omitempty"`
	Revoked    *int       `json:"revoked,omitempty"` // entries on the list
	Issuer     string     `json:"issuer,omitempty"`
	Levels     int        `json:"tcb_levels,omitempty"`
	Newest     *time.Time `json:"newest_tcb_date,omitempty"`
}

func collateralShowCommand(s *cli.Streams) *cobra.Command {
	var f verification.Files
	var t verification.TrustFlags
	var bundle, dir, base string
	cmd := &cobra.Command{
		Use: "show", Short: "Show dates, evaluation numbers and CRL numbers of collateral",
		Long: `Shows the collateral's issue and expiry dates, TCB evaluation data numbers and CRL numbers.

The signatures of a bundle or of single files are not verified; 'claviger quote verify' and 'collateral import' do that.
With --collateral-dir, every set is verified under the root of trust. The exit code is 1 if anything has expired or fails
verification.`,
		Example: `  claviger collateral show --collateral-dir collateral
  claviger collateral show --bundle collateral.json --json
  claviger collateral show --tcb-info tcb.json --qe-identity qe.json --pck-crl pck.der`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			trust, err := t.Open(s)
			if err != nil {
				return err
			}
			if dir != "" && bundle == "" && f == (verification.Files{}) {
				return verification.Reasoned(showDirectory(s, trust, cli.Below(base, dir)))
			}
			if dir != "" || t.Root != "" {
				return cli.Usagef("--collateral-dir cannot be combined with a bundle or single files, and --root requires --collateral-dir: only directories are verified")
			}
			c, err := readParts(s, f, bundle, base)
			if err != nil {
				return err
			}
			return showCollateral(s, c, trust.Now())
		},
	}
	flags := cmd.Flags()
	t.Register(flags)
	flags.StringVar(&dir, "collateral-dir", "", "`directory` with sets of collateral, which are verified")
	cli.Renamed(flags, "dir", "collateral-dir")
	flags.StringVar(&bundle, "bundle", "", "bundle `file`")
	f.RegisterCollateral(flags)
	flags.StringVar(&base, "base", "", "`directory` against which relative paths are resolved")
	return cmd
}

// readParts reads the bundle or the separate files, whichever the user specified. Parts that were not given stay empty.
func readParts(s *cli.Streams, f verification.Files, bundle, base string) (*attest.Collateral, error) {
	hasBundle := bundle != ""
	hasParts := f != verification.Files{}
	if hasBundle == hasParts { // both or neither
		return nil, cli.Usagef("specify either --bundle or single files, as in --tcb-info FILE, or a directory with --collateral-dir")
	}
	if hasBundle {
		return files.Read(s, cli.Below(base, bundle), files.Bundle)
	}
	return f.Collateral(s, base)
}

var errExpired = errors.New("collateral has expired; fetch it again")

func showCollateral(s *cli.Streams, c *attest.Collateral, now time.Time) error {
	parts, err := describeCollateral(c)
	if err != nil {
		return err
	}
	expired := false
	for i := range parts {
		parts[i].DaysLeft = verification.DaysLeft(parts[i].NextUpdate, now)
		expired = expired || now.After(parts[i].NextUpdate)
	}
	out := struct {
		Verified bool   `json:"verified"` // always false
		Parts    []part `json:"parts"`
	}{Parts: parts}
	err = s.Print(out, func(w io.Writer) {
		for i := range parts {
			parts[i].writeText(w)
		}
	})
	if err != nil {
		return err
	}
	if expired {
		return errExpired
	}
	return nil
}

func describeCollateral(c *attest.Collateral) ([]part, error) {
	var parts []part
	for _, p := range []struct {
		kind string
		raw  []byte
		read func(kind string, raw []byte) (part, error)
	}{
		{"tcb_info", c.TCBInfo, describeJSON},
		{"qe_identity", c.QEIdentity, describeJSON},
		{"pck_crl", c.PCKCRL, describeCRL},
		{"root_crl", c.RootCRL, describeCRL},
		{"tcb_signing_certificate", c.TCBSigningChain, describeChain},
		{"amd_crl", c.AMDCRL, describeCRL},
	} {
		if len(p.raw) == 0 {
			continue
		}
		described, err := p.read(p.kind, p.raw)
		if err != nil {
			return nil, fmt.Errorf("%s is malformed: %w", p.kind, err)
		}
		parts = append(parts, described)
	}
	return parts, nil
}

// signedDocument has the fields that TCB info and QE identity share, as Intel names them.
type signedDocument struct {
	ID         string    `json:"id"`
	Version    int       `json:"version"`
	IssueDate  time.Time `json:"issueDate"`
	NextUpdate time.Time `json:"nextUpdate"`
	FMSPC      string    `json:"fmspc"`
	Evaluation int       `json:"tcbEvaluationDataNumber"`
	Levels     []struct {
		Date time.Time `json:"tcbDate"`
	} `json:"tcbLevels"`
}

func describeJSON(kind string, raw []byte) (part, error) {
	var envelope struct {
		TCBInfo    *signedDocument `json:"tcbInfo"`
		QEIdentity *signedDocument `json:"enclaveIdentity"`
	}
	if err := json.Unmarshal(raw, &envelope); err != nil {
		return part{}, err
	}
	doc := envelope.TCBInfo
	if kind == "qe_identity" {
		doc = envelope.QEIdentity
	}
	if doc == nil || doc.IssueDate.IsZero() || doc.NextUpdate.IsZero() {
		return part{}, errors.New("want the signed envelope as the provisioning service serves it")
	}
	p := part{
		Kind:       kind,
		ID:         doc.ID,
		Version:    doc.Version,
		FMSPC:      doc.FMSPC,
		IssueDate:  doc.IssueDate.UTC(),
		NextUpdate: doc.NextUpdate.UTC(),
		Evaluation: &doc.Evaluation,
		Levels:     len(doc.Levels),
	}
	for _, l := range doc.Levels {
		if p.Newest == nil || l.Date.After(*p.Newest) {
			p.Newest = new(l.Date.UTC())
		}
	}
	return p, nil
}

func describeCRL(kind string, raw []byte) (part, error) {
	if block, _ := pem.Decode(raw); block != nil {
		raw = block.Bytes
	}
	list, err := x509.ParseRevocationList(raw)
	if err != nil {
		return part{}, err
	}
	p := part{
		Kind:       kind,
		Issuer:     list.Issuer.CommonName,
		IssueDate:  list.ThisUpdate.UTC(),
		NextUpdate: list.NextUpdate.UTC(),
		Revoked:    new(len(list.RevokedCertificateEntries)),
	}
	if list.Number != nil {
		p.CRLNumber = list.Number.String()
	}
	return p, nil
}

func describeChain(kind string, raw []byte) (part, error) {
	block, _ := pem.Decode(raw)
	if block == nil {
		return part{}, errors.New("want PEM certificates, leaf first")
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return part{}, err
	}
	return part{
		Kind:       kind,
		ID:         cert.Subject.CommonName,
		Issuer:     cert.Issuer.CommonName,
		IssueDate:  cert.NotBefore.UTC(),
		NextUpdate: cert.NotAfter.UTC(),
	}, nil
}

func (p *part) writeText(w io.Writer) {
	table := cli.Rows{W: w}
	name := p.Kind
	if p.ID != "" {
		name += " (" + p.ID + ")"
	}
	fmt.Fprintln(w, cli.OneLine(name))
	table.Add("  issued", "%s", p.IssueDate.Format(time.RFC3339))
	table.Add("  next update", "%s, %d days left", p.NextUpdate.Format(time.RFC3339), p.DaysLeft)
	if p.FMSPC != "" {
		table.Add("  FMSPC", "%s", p.FMSPC)
	}
	if p.Evaluation != nil {
		table.Add("  evaluation", "%d, %d levels", *p.Evaluation, p.Levels)
	}
	if p.Newest != nil {
		table.Add("  newest TCB", "%s", p.Newest.Format(time.DateOnly))
	}
	if p.CRLNumber != "" {
		table.Add("  CRL number", "%s, %d revoked", p.CRLNumber, *p.Revoked)
	}
	if p.Issuer != "" {
		table.Add("  issuer", "%s", p.Issuer)
	}
}
