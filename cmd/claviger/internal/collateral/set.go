package collateral

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/paste"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
)

// simulatedRoot is said wherever a root other than Intel's vouches for something.
const simulatedRoot = "SIMULATED: this says nothing about hardware"

// setFlags name one set of collateral: by a quote, or by TEE, platform family and CA.
type setFlags struct {
	quote, tee, fmspc, ca string
	choice                ChoiceFlags
}

// ChoiceFlags choose among the sets that Intel publishes for one platform family.
type ChoiceFlags struct {
	update     string
	evaluation int
}

func (f *ChoiceFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.update, "update", "", "early or standard: which TCB recoveries are included; default the service's choice")
	flags.IntVar(&f.evaluation, "evaluation", 0, "TCB evaluation data `number` to ask for, instead of --update")
	cli.Choices(cmd, "update", string(pcs.Early), string(pcs.Standard))
}

func (f *setFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.quote, "quote", "", "`file` with a raw quote: take TEE, FMSPC and CA from it")
	flags.StringVar(&f.tee, "tee", "", "sgx or tdx, with --fmspc; or snp, with --ca")
	flags.StringVar(&f.fmspc, "fmspc", "", "platform family, 12 `hex` digits; 'claviger quote inspect' prints it")
	flags.StringVar(&f.ca, "ca", pcs.PlatformCA, "CA of the PCK certificates: platform or processor; with --tee snp the product: Milan, Genoa or Turin")
	cli.Choices(cmd, "tee", string(attest.SGX), string(attest.TDX), string(attest.SNP))
	cli.Choices(cmd, "ca", pcs.PlatformCA, pcs.ProcessorCA, string(snp.Milan), string(snp.Genoa), string(snp.Turin))
	f.choice.register(cmd)
}

// named says whether the flags name a set at all.
func (f *setFlags) named() bool { return f.quote != "" || f.tee != "" || f.fmspc != "" }

// request returns what the flags name. All of it is checked again by package pcs.
func (f *setFlags) request(s *cli.Streams) (pcs.Request, error) {
	r := pcs.Request{TEE: attest.TEE(f.tee), CA: f.ca}
	if r.TEE == attest.SNP && f.quote == "" {
		if f.fmspc != "" || f.choice != (ChoiceFlags{}) || r.Check() != nil {
			return r, cli.Usagef("--tee snp requires --ca Milan, Genoa or Turin, and no other selection: AMD has one list for each product")
		}
		return r, nil
	}
	switch {
	case f.quote != "" && (f.tee != "" || f.fmspc != ""), f.quote == "" && (f.tee == "" || f.fmspc == ""):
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
		if r, err = pcs.RequestFor(raw); err != nil {
			return r, err
		}
		if f.ca != pcs.PlatformCA && f.ca != r.CA {
			return r, cli.Usagef("--ca %s has no effect with --quote: the quote names %s", f.ca, r.CA)
		}
	} else if n, err := hex.Decode(r.FMSPC[:], []byte(f.fmspc)[:min(len(f.fmspc), 12)]); err != nil || n != len(r.FMSPC) || len(f.fmspc) != 12 {
		return r, cli.Usagef("--fmspc %q: use 12 hex digits, as in 50806f000000", f.fmspc)
	}
	if r.TEE == attest.SNP && f.choice != (ChoiceFlags{}) {
		return r, cli.Usagef("--update and --evaluation have no effect for AMD machines: AMD has one list for each product")
	}
	return f.choice.apply(r)
}

// apply puts the choice into a request.
func (f *ChoiceFlags) apply(r pcs.Request) (pcs.Request, error) {
	r.Update, r.Evaluation = pcs.Update(f.update), f.evaluation
	switch {
	case f.update != "" && r.Update != pcs.Early && r.Update != pcs.Standard:
		return r, cli.Usagef("--update %q: use early or standard", f.update)
	case f.evaluation < 0 || f.evaluation > math.MaxInt32:
		return r, cli.Usagef("--evaluation %d: use a number above zero", f.evaluation)
	case f.update != "" && f.evaluation != 0:
		return r, cli.Usagef("--update and --evaluation cannot be combined")
	}
	return r, nil
}

// Trust is the root that collateral is verified under, and the time at which.
type Trust struct {
	Verifier *attest.Verifier
	Now      func() time.Time
}

// TrustFlags choose the root of trust.
type TrustFlags struct{ root, sim, at string }

// TrustOfWorld returns the flags of a command that has its own --sim.
func TrustOfWorld(file string) TrustFlags { return TrustFlags{sim: file} }

func (f *TrustFlags) Register(flags *pflag.FlagSet) {
	flags.StringVar(&f.root, "root", "", "PEM `file` with a root of trust to use instead of Intel's; its evidence counts as SIMULATED")
	flags.StringVar(&f.at, "at", "", "verify as of this `time`, RFC 3339; default now")
}

// RegisterSim adds --sim, for commands that call OpenFor.
func (f *TrustFlags) RegisterSim(flags *pflag.FlagSet) {
	flags.StringVar(&f.sim, "sim", "", "world `file` of the simulator; default $"+connect.SimVariable+"; its root of trust applies only to a SIMULATED cluster")
}

// OpenFor is Open for evidence about the cluster of a manifest. A simulated cluster gets the root of a named world, a real one never.
// The world of 'claviger dev' is not looked for: a host could send one together with its request for signatures or shares.
func (f *TrustFlags) OpenFor(s *cli.Streams, m *api.Manifest) (*Trust, error) {
	switch {
	case f.root != "" && f.sim != "":
		return nil, cli.Usagef("--root and --sim both name a root of trust; give one of them")
	case f.sim != "" && !m.Root.Simulated:
		return nil, cli.Usagef("--sim names a simulator, but this cluster is not simulated; leave it out")
	case f.root != "" || !m.Root.Simulated:
		return f.Open(s)
	}
	world, err := (&connect.Flags{Streams: s, Sim: f.sim}).World()
	if err != nil {
		return nil, err
	}
	if world == nil {
		return f.Open(s)
	}
	t, err := f.under(world.Root())
	if err == nil && f.at == "" { // the world's calendar may be ahead
		t.Now = func() time.Time { return world.Now().UTC() }
	}
	return t, err
}

// SimulatedRemedy adds to a refusal of a simulated cluster's evidence how to name its root of trust, if the command has used another one.
func (t *Trust) SimulatedRemedy(m *api.Manifest, err error) error {
	if err == nil || !m.Root.Simulated || t.Verifier.Root().ID() == m.Root.ID {
		return err
	}
	return fmt.Errorf("%w\nThis cluster is SIMULATED, and protects nothing. If you mean that, name its world with --sim or %s, or its root of trust with --root", err, connect.SimVariable)
}

func (f *TrustFlags) Open(s *cli.Streams) (*Trust, error) {
	root, err := ReadRoot(s, f.root)
	if err != nil {
		return nil, err
	}
	return f.under(root)
}

func (f *TrustFlags) under(root attest.Root) (*Trust, error) {
	var err error
	t := &Trust{Now: func() time.Time { return time.Now().UTC() }}
	if f.at != "" {
		at, err := userinput.ParseInstant(f.at)
		if err != nil {
			return nil, err
		}
		t.Now = func() time.Time { return at }
	}
	t.Verifier, err = attest.NewVerifier(attest.Config{Root: root})
	return t, err
}

func (t *Trust) Directory(path string, choice ChoiceFlags) (*pcs.Directory, error) {
	r, err := choice.apply(pcs.Request{})
	if err != nil {
		return nil, err
	}
	return pcs.OpenDirectory(pcs.DirectoryConfig{
		Path: path, Verifier: t.Verifier, Update: r.Update, Evaluation: r.Evaluation, Clock: t.Now,
	})
}

// DaysLeft is the number of whole days until an instant, negative once it has passed.
func DaysLeft(until, now time.Time) int { return int(math.Floor(until.Sub(now).Hours() / 24)) }

// setReport is what fetch, export, import and show say about a verified set.
type setReport struct {
	Set              string     `json:"set"` // its name, also that of its file in a directory
	TEE              attest.TEE `json:"tee"`
	FMSPC            string     `json:"fmspc,omitempty"` // Intel's, as all up to RootCRLNumber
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
	Expires          time.Time  `json:"expires"` // the first of all its parts and certificates
	DaysLeft         int        `json:"days_left"`
	Fetched          time.Time  `json:"fetched"`
	Bundle           string     `json:"bundle,omitempty"`     // file that was written
	PCKIssuer        string     `json:"pck_issuer,omitempty"` // file with the chain of the PCK CA, PEM

	// The same under the names that claims have, as 'quote verify' prints them.
	ClaimedTCB    int       `json:"tcb_evaluation"`
	ClaimedQE     int       `json:"qe_evaluation"`
	ClaimedExpiry time.Time `json:"earliest_expiry"`
}

func (t *Trust) report(set *pcs.Set) setReport {
	c, root := &set.Report.Set, t.Verifier.Root()
	if set.Report.TEE == attest.SNP {
		if !root.Simulated {
			root.Name = "amd"
		}
		return setReport{
			Set: set.Request.String(), TEE: set.Report.TEE, CA: set.Report.CA, Root: root.Name, Simulated: root.Simulated,
			AMDCRLIssued: c.AMDCRLIssueDate.UTC(), AMDCRLNumber: c.AMDCRLNumber, Expires: c.EarliestExpiry, ClaimedExpiry: c.EarliestExpiry,
			DaysLeft: DaysLeft(c.EarliestExpiry, t.Now()), Fetched: set.Fetched.UTC(),
		}
	}
	return setReport{
		Set: set.Request.String(), TEE: set.Report.TEE, FMSPC: hex.EncodeToString(set.Report.FMSPC[:]), CA: set.Report.CA,
		Root: root.Name, Simulated: root.Simulated, TCBEvaluation: c.TCBEvaluation, QEEvaluation: c.QEEvaluation,
		TCBInfoIssued: c.TCBInfoIssueDate.UTC(), QEIdentityIssued: c.QEIdentityIssueDate.UTC(),
		PCKCRLNumber: c.PCKCRLNumber, RootCRLNumber: c.RootCRLNumber,
		Expires: c.EarliestExpiry, DaysLeft: DaysLeft(c.EarliestExpiry, t.Now()), Fetched: set.Fetched.UTC(),
		ClaimedTCB: c.TCBEvaluation, ClaimedQE: c.QEEvaluation, ClaimedExpiry: c.EarliestExpiry,
	}
}

func (r *setReport) write(w io.Writer) {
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
	if r.Bundle != "" {
		table.Add("bundle", "%s", r.Bundle)
	}
	if r.PCKIssuer != "" {
		table.Add("PCK issuer", "%s", r.PCKIssuer)
	}
}

// keptIn names the files of a set in a directory.
func (r *setReport) keptIn(dir string, set *pcs.Set) {
	r.Bundle = filepath.Join(dir, set.Request.String()+".json")
	if set.PCKIssuer != nil {
		r.PCKIssuer = filepath.Join(dir, issuerName(set.Request.CA))
	}
}

// issuerName is the file that has the chain of a PCK CA, beside the bundles that need it.
func issuerName(ca string) string { return "pck-" + ca + ".pem" }

// writeSet writes a set as a one-file bundle, with the chain of its PCK CA in a file beside it, and returns both names.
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

// reasons names the failures of package pcs for programs.
var reasons = []struct {
	err  error
	name string
}{
	{pcs.ErrConfig, "configuration"}, {pcs.ErrRequest, "request"}, {pcs.ErrUnreachable, "unreachable"}, {pcs.ErrTLS, "tls"},
	{pcs.ErrTimeout, "timeout"}, {pcs.ErrRedirect, "redirect"}, {pcs.ErrRefused, "refused"}, {pcs.ErrUnauthorized, "unauthorized"},
	{pcs.ErrNotFound, "not_found"}, {pcs.ErrGone, "gone"}, {pcs.ErrRateLimited, "rate_limited"}, {pcs.ErrServer, "server"},
	{pcs.ErrStatus, "status"}, {pcs.ErrTruncated, "truncated"}, {pcs.ErrTooLarge, "too_large"}, {pcs.ErrHeader, "header"},
	{pcs.ErrContent, "content"}, {pcs.ErrSigners, "signers"}, {pcs.ErrExpired, "expired"}, {pcs.ErrVerify, "not_genuine"},
	{pcs.ErrMismatch, "mismatch"}, {pcs.ErrRollback, "rollback"}, {pcs.ErrNoBundle, "no_bundle"}, {pcs.ErrNoIssuer, "no_issuer"},
	{pcs.ErrCorrupt, "corrupt"}, {paste.ErrForm, "corrupt"}, {pcs.ErrDisk, "disk"},
}

// collateralError gives a failure of package pcs the name that --json prints as "reason".
type collateralError struct {
	err    error
	reason string
}

func (e *collateralError) Error() string  { return e.err.Error() }
func (e *collateralError) Unwrap() error  { return e.err }
func (e *collateralError) Reason() string { return e.reason }

// Reasoned adds the reason to an error that has one.
func Reasoned(err error) error {
	for _, r := range reasons {
		if errors.Is(err, r.err) {
			return &collateralError{err, r.name}
		}
	}
	return err
}

// orStill adds to a failure to fetch what the directory still holds.
func orStill(err error, d *pcs.Directory, r pcs.Request) error {
	if d == nil {
		return err
	}
	set, e := d.Load(r)
	if e != nil {
		return err
	}
	return fmt.Errorf("%w; the directory still holds a set that is valid until %s", err, set.Report.Set.EarliestExpiry.Format(time.RFC3339))
}
