package collateral

import (
	"encoding/hex"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/evidence"
)

// simulatedRoot is the warning shown for anything that was verified under a root other than the vendor's.
const simulatedRoot = "SIMULATED: this says nothing about hardware"

// fmspcDigits is the length of an FMSPC in hex.
const fmspcDigits = 12

// setFlags selects one set of collateral, either by a quote or by TEE, platform family and CA.
type setFlags struct {
	quote, tee, fmspc, ca string
	choice                verification.ChoiceFlags
}

func (f *setFlags) registerFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.quote, "quote", "", "`file` with a raw quote: take TEE, FMSPC and CA from it")
	flags.StringVar(&f.tee, "tee", "", "sgx or tdx, with --fmspc; or snp, with --ca")
	flags.StringVar(&f.fmspc, "fmspc", "", "platform family, 12 `hex` digits; 'claviger quote inspect' prints it")
	flags.StringVar(&f.ca, "ca", pcs.PlatformCA,
		"CA of the PCK certificates: platform or processor; with --tee snp the product: Milan, Genoa or Turin")
	cli.Choices(cmd, "tee", string(attest.SGX), string(attest.TDX), string(attest.SNP))
	cli.Choices(cmd, "ca", pcs.PlatformCA, pcs.ProcessorCA, string(snp.Milan), string(snp.Genoa), string(snp.Turin))
	f.choice.Register(cmd)
}

// selectsSet reports whether any flag that selects a set was given.
func (f *setFlags) selectsSet() bool { return f.quote != "" || f.tee != "" || f.fmspc != "" }

// buildRequest returns the request for the set that the flags select. Package pcs validates the request again.
func (f *setFlags) buildRequest(s *cli.Streams) (pcs.Request, error) {
	r := pcs.Request{TEE: attest.TEE(f.tee), CA: f.ca}
	if r.TEE == attest.SNP && f.quote == "" {
		if f.fmspc != "" || f.choice != (verification.ChoiceFlags{}) || r.Check() != nil {
			return r, cli.Usagef("--tee snp requires --ca Milan, Genoa or Turin, and no other selection: AMD has one list for each product")
		}
		return r, nil
	}

	hasFamilyFlag := f.tee != "" || f.fmspc != ""
	hasWholeFamily := f.tee != "" && f.fmspc != ""
	switch {
	case f.quote != "" && hasFamilyFlag, f.quote == "" && !hasWholeFamily:
		return r, cli.Usagef("specify either a quote with --quote, or a platform family with --tee and --fmspc")
	case f.tee != "" && r.TEE != attest.SGX && r.TEE != attest.TDX:
		return r, cli.Usagef("--tee %q: use sgx, tdx or snp", f.tee)
	case f.ca != pcs.PlatformCA && f.ca != pcs.ProcessorCA:
		return r, cli.Usagef("--ca %q: use platform or processor", f.ca)
	}

	if f.quote != "" {
		raw, err := files.Read(s, f.quote, files.Quote)
		if err != nil {
			return r, err
		}
		r, err = pcs.RequestFor(raw)
		if err != nil {
			return r, err
		}
		// The platform CA is the default of --ca, so only another value shows that the user gave the flag.
		if f.ca != pcs.PlatformCA && f.ca != r.CA {
			return r, cli.Usagef("--ca %s has no effect with --quote: the quote names %s", f.ca, r.CA)
		}
	} else {
		fmspc, err := hex.DecodeString(f.fmspc)
		if err != nil || len(fmspc) != len(r.FMSPC) {
			return r, cli.Usagef("--fmspc %q: use 12 hex digits, as in 50806f000000", f.fmspc)
		}
		copy(r.FMSPC[:], fmspc)
	}

	if r.TEE == attest.SNP && f.choice != (verification.ChoiceFlags{}) {
		return r, cli.Usagef("--update and --evaluation have no effect for AMD machines: AMD has one list for each product")
	}
	return f.choice.ApplyTo(r)
}

// setReport describes a verified set in the output of fetch, export, import and show.
type setReport struct {
	Set              string     `json:"set"` // the set's name, which is also its file name without ".json"
	TEE              attest.TEE `json:"tee"`
	FMSPC            string     `json:"fmspc,omitempty"` // Intel only, like the fields from TCBEvaluation to RootCRLNumber
	CA               string     `json:"ca"`
	Root             string     `json:"root"`
	Simulated        bool       `json:"simulated"`
	TCBEvaluation    int        `json:"tcb_evaluation_data_number"`
	QEEvaluation     int        `json:"qe_evaluation_data_number"`
	TCBInfoIssued    time.Time  `json:"tcb_info_issue_date,omitzero"`
	QEIdentityIssued time.Time  `json:"qe_identity_issue_date,omitzero"`
	PCKCRLNumber     string     `json:"pck_crl_number,omitempty"`
	RootCRLNumber    string     `json:"root_crl_number,omitempty"`
	AMDCRLIssued     time.Time  `json:"amd_crl_issue_date,omitzero"`
	AMDCRLNumber     string     `json:"amd_crl_number,omitempty"`
	Expires          time.Time  `json:"expires"` // the earliest expiry of any part or certificate
	DaysLeft         int        `json:"days_left"`
	Fetched          time.Time  `json:"fetched"`
	Bundle           string     `json:"bundle,omitempty"`     // file that was written
	PCKIssuer        string     `json:"pck_issuer,omitempty"` // file with the chain of the PCK CA, PEM

	// TooOldForNodes means that the set is valid, but that no node can join or rejoin with it.
	TooOldForNodes bool `json:"too_old_for_nodes,omitempty"`

	// These fields repeat TCBEvaluation, QEEvaluation and Expires under the names that 'quote verify' uses in its claims.
	ClaimedTCB    int       `json:"tcb_evaluation"`
	ClaimedQE     int       `json:"qe_evaluation"`
	ClaimedExpiry time.Time `json:"earliest_expiry"`
}

func describeSet(t *verification.Trust, set *pcs.Set) setReport {
	c := &set.Report.Set
	root := t.Verifier.Root()
	r := setReport{
		Set:           set.Request.String(),
		TEE:           set.Report.TEE,
		CA:            set.Report.CA,
		Root:          root.Name,
		Simulated:     root.Simulated,
		Expires:       c.EarliestExpiry,
		ClaimedExpiry: c.EarliestExpiry,
		DaysLeft:      verification.DaysLeft(c.EarliestExpiry, t.Now()),
		Fetched:       set.Fetched.UTC(),
	}
	if set.Report.TEE == attest.SNP {
		if !root.Simulated {
			r.Root = "amd"
		}
		r.AMDCRLIssued = c.AMDCRLIssueDate.UTC()
		r.AMDCRLNumber = c.AMDCRLNumber
		return r
	}

	r.FMSPC = hex.EncodeToString(set.Report.FMSPC[:])
	r.TCBEvaluation = c.TCBEvaluation
	r.QEEvaluation = c.QEEvaluation
	r.TCBInfoIssued = c.TCBInfoIssueDate.UTC()
	r.QEIdentityIssued = c.QEIdentityIssueDate.UTC()
	r.PCKCRLNumber = c.PCKCRLNumber
	r.RootCRLNumber = c.RootCRLNumber
	r.ClaimedTCB = c.TCBEvaluation
	r.ClaimedQE = c.QEEvaluation
	r.TooOldForNodes = t.Now().Sub(c.Oldest()) > evidence.RootsAge
	return r
}

func (r *setReport) writeText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("set", "%s", r.Set)
	switch {
	case r.Simulated:
		table.Add("root", simulatedRoot)
	case r.TEE == attest.SNP:
		table.Add("root", "AMD's")
	default:
		table.Add("root", "Intel's")
	}
	if r.TEE == attest.SNP {
		table.Add("issued", "%s", r.AMDCRLIssued.Format(time.RFC3339))
		table.Add("CRL number", "%s", r.AMDCRLNumber)
	} else {
		table.Add("evaluation", "%d, QE identity %d", r.TCBEvaluation, r.QEEvaluation)
		table.Add("issued", "TCB info %s, QE identity %s", r.TCBInfoIssued.Format(time.RFC3339), r.QEIdentityIssued.Format(time.RFC3339))
		table.Add("CRL numbers", "PCK %s, root %s", r.PCKCRLNumber, r.RootCRLNumber)
	}
	table.Add("valid until", "%s, %d days left", r.Expires.Format(time.RFC3339), r.DaysLeft)
	if r.TooOldForNodes {
		table.Add("WARNING", "a part of it is more than %d days old, so no node can join or rejoin with it. "+
			"If a PCCS has just served it, make that PCCS refresh its cache", evidence.RootsAge/(24*time.Hour))
	}
	if r.Bundle != "" {
		table.Add("bundle", "%s", r.Bundle)
	}
	if r.PCKIssuer != "" {
		table.Add("PCK issuer", "%s", r.PCKIssuer)
	}
}

// setStoredPaths records in r the paths of the set's files in dir.
func (r *setReport) setStoredPaths(dir string, set *pcs.Set) {
	r.Bundle = filepath.Join(dir, set.Request.String()+".json")
	if set.PCKIssuer != nil {
		r.PCKIssuer = filepath.Join(dir, issuerName(set.Request.CA))
	}
}

// issuerName returns the name of the file that holds the chain of a PCK CA. That file is stored next to the bundles.
func issuerName(ca string) string { return "pck-" + ca + ".pem" }

// writeSet writes a set as a one-file bundle. If the set has a PCK CA chain, it writes the chain to a file next to the
// bundle. It returns the names of both files.
func writeSet(set *pcs.Set, name string) (bundle, issuer string, err error) {
	raw, err := set.Collateral.Marshal()
	if err != nil {
		return "", "", err
	}
	if set.PCKIssuer == nil {
		return name, "", files.Replace(name, raw)
	}
	issuer = filepath.Join(filepath.Dir(name), issuerName(set.Request.CA))
	if err := files.ReplaceBelow(filepath.Dir(name), issuer, set.PCKIssuer); err != nil {
		return "", "", err
	}
	return name, issuer, files.Replace(name, raw)
}

// mentionStoredSet adds a note to the error of a failed fetch if the directory still holds a valid set for r. d may be nil.
func mentionStoredSet(err error, d *pcs.Directory, r pcs.Request) error {
	if d == nil {
		return err
	}
	set, loadErr := d.Load(r)
	if loadErr != nil {
		return err
	}
	return fmt.Errorf("%w; the directory still holds a set that is valid until %s", err, set.Report.Set.EarliestExpiry.Format(time.RFC3339))
}
