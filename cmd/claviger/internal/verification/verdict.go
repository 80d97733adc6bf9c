package verification

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// WriteSNP prints the fields of an SEV-SNP report that identify the guest.
func WriteSNP(table cli.Rows, r *snp.Report) {
	table.Add("MEASUREMENT", "%x", r.Measurement)
	if r.HostData != [32]byte{} {
		table.Add("HOST_DATA", "%x", r.HostData)
	}
	if r.IDKeyDigest != [48]byte{} {
		table.Add("ID_KEY_DIGEST", "%x", r.IDKeyDigest)
	}
	table.Add("VMPL, guest SVN", "%d, %d", r.VMPL, r.GuestSVN)
}

// WritePCRs prints the PCRs that identify what an Azure VM has booted.
func WritePCRs(table cli.Rows, pcrs map[int][]byte) {
	for _, n := range attest.AzureBootPCRs() {
		if value := pcrs[n]; value != nil {
			table.Add(fmt.Sprintf("PCR%d", n), "%x", value)
		}
	}
}

// Verdict is one line of batch output, and the JSON of a single verification.
type Verdict struct {
	ID         json.RawMessage `json:"id,omitempty"`
	OK         bool            `json:"ok"`
	Stage      string          `json:"stage,omitempty"` // where it was refused: input, one of attest's stages, binding or policy
	Error      string          `json:"error,omitempty"`
	Status     attest.Status   `json:"status,omitempty"`
	Advisories []string        `json:"advisories,omitempty"`
	TCBDate    *time.Time      `json:"tcb_date,omitempty"`
	Failures   []api.Failure   `json:"failures,omitempty"`
	Unchecked  []string        `json:"unchecked,omitempty"` // what OK says nothing about: code, report_data
	Claims     *attest.Claims  `json:"claims,omitempty"`

	Err error `json:"-"`
}

// Judge verifies quotes. It holds what all verifications of one command share.
type Judge struct {
	s             *cli.Streams
	base          string // the directory against which relative paths are resolved
	Verifier      *attest.Verifier
	Admit         func(*attest.Verified, time.Time) error // if not nil, it decides instead of package verdict
	want          verdict.Want
	anyReportData bool      // a constraint may be checked without report data
	cache         fileCache // the collateral files of a batch
}

// VerifyFlags holds the flags of 'claviger quote verify'. 'claviger evidence verify' shares those of [VerifyFlags.Register].
type VerifyFlags struct {
	Files      Files
	Bundle     string
	Dir        string
	At         string
	Base       string
	Root       string
	Constraint string
	ReportData string
	Batch      string

	AnyReportData bool
}

// Register adds the flags that say what is required of the evidence, and under which root of trust and time.
func (f *VerifyFlags) Register(flags *pflag.FlagSet) {
	flags.StringVar(&f.At, "at", "", "verify as of this `time`, RFC 3339; default now")
	flags.StringVar(&f.Root, "root", "", "PEM `file` with a root of trust to use instead of the vendor's; its evidence counts as SIMULATED")
	flags.StringVar(&f.Constraint, "constraint", "", "`text` of a policy constraint that the claims must satisfy")
	flags.StringVar(&f.ReportData, "report-data", "", "128 `hex` digits that the evidence must carry; required with --constraint")
	flags.BoolVar(&f.AnyReportData, "any-report-data-unsafe", false, AnyReportDataHelp)
}

// AnyReportDataHelp describes the flag --any-report-data-unsafe.
const AnyReportDataHelp = "accept any report data, which allows copied quotes"

// RequireReportData returns a usage error unless exactly one of --report-data and --any-report-data-unsafe is given.
func RequireReportData(reportData *api.ReportData, acceptsAny bool) error {
	switch {
	case reportData != nil && acceptsAny:
		return cli.Usagef("--report-data and --any-report-data-unsafe contradict each other; leave one out")
	case reportData == nil && !acceptsAny:
		return cli.Usagef("--report-data is missing, so a copy of another enclave's quote would pass\n" +
			"Have the enclave hash a fixed label and your challenge into its report data, and pass that hash. " +
			"To examine stored evidence, pass --any-report-data-unsafe")
	}
	return nil
}

// Run verifies the quote or the batch that the flags name, and prints the verdicts.
func (f *VerifyFlags) Run(ctx context.Context, s *cli.Streams) error {
	if f.Batch == "" {
		return f.RunOn(s, func(j *Judge, at time.Time) ([]byte, *attest.Collateral, error) { return f.Evidence(ctx, j, at) })
	}
	j, err := f.Judge(s)
	if err != nil {
		return err
	}
	if f.Files != (Files{}) || f.Bundle != "" || f.Dir != "" || f.At != "" || f.ReportData != "" {
		return cli.Usagef("--batch takes its files, times and report data from the lines; leave out the flags for single files")
	}
	return j.verifyBatch(ctx, f.Batch)
}

// RunOn verifies the evidence that load returns, and prints the verdict.
func (f *VerifyFlags) RunOn(s *cli.Streams, load func(*Judge, time.Time) ([]byte, *attest.Collateral, error)) error {
	j, err := f.Judge(s)
	if err != nil {
		return err
	}
	at := time.Now().UTC()
	if f.At != "" {
		at, err = userinput.ParseInstant(f.At)
		if err != nil {
			return err
		}
	}
	quote, collateral, err := load(j, at)
	if err != nil {
		return Reasoned(err)
	}
	if err := j.checkUsage(j.want); err != nil {
		return err
	}

	v := j.Decide(quote, collateral, at)
	if !v.OK && v.Claims == nil {
		return v.Err // the evidence is not genuine, so there are no claims to print
	}
	if err := s.Print(v, v.Write); err != nil {
		return err
	}
	return v.Err
}

// checkUsage requires report data together with a constraint, because the verdict then identifies an enclave.
func (j *Judge) checkUsage(want verdict.Want) error {
	if want.Constraint == nil && want.ReportData == nil {
		return nil
	}
	return RequireReportData(want.ReportData, j.anyReportData)
}

// Evidence reads the quote, and its collateral from the source that the flags select. An AWS document needs no collateral.
func (f *VerifyFlags) Evidence(ctx context.Context, j *Judge, at time.Time) ([]byte, *attest.Collateral, error) {
	if f.Bundle == "" && f.Dir == "" {
		quote, err := j.readQuote(f.Files, FlagName)
		if err != nil {
			return nil, nil, err
		}
		c, err := f.Files.Collateral(j.s, f.Base)
		return quote, c, err
	}

	onlyQuote := f.Files.Quote != "" && f.Files == Files{Quote: f.Files.Quote}
	if !onlyQuote || (f.Bundle != "" && f.Dir != "") {
		return nil, nil, cli.Usagef("--quote requires exactly one source of collateral: --bundle, --collateral-dir or the five separate files")
	}
	quote, err := files.Read(j.s, cli.Below(f.Base, f.Files.Quote), files.Quote)
	if err != nil {
		return nil, nil, err
	}
	if f.Bundle != "" {
		c, err := files.Read(j.s, cli.Below(f.Base, f.Bundle), files.Bundle)
		return quote, c, err
	}

	if nitro.Begins(quote) {
		return quote, nil, nil
	}
	t := &Trust{Verifier: j.Verifier, Now: func() time.Time { return at }}
	d, err := t.Directory(cli.Below(f.Base, f.Dir), ChoiceFlags{})
	if err != nil {
		return nil, nil, err
	}
	c, err := d.Collateral(ctx, quote)
	return quote, c, err
}

// Judge returns a Judge with the root of trust, the constraint and the report data that the flags specify.
func (f *VerifyFlags) Judge(s *cli.Streams) (*Judge, error) {
	root, err := ReadRoot(s, f.Root)
	if err != nil {
		return nil, err
	}
	j := &Judge{s: s, base: f.Base, cache: fileCache{s: s}, anyReportData: f.AnyReportData}
	if f.Constraint != "" {
		c, err := userinput.ParseConstraint("--constraint", f.Constraint)
		if err != nil {
			return nil, err
		}
		j.want.Constraint = &c
	}
	j.want.ReportData, err = userinput.ParseReportData(f.ReportData)
	if err != nil {
		return nil, err
	}
	j.Verifier, err = attest.NewVerifier(attest.Config{Root: root})
	return j, err
}

// Decide verifies a quote, and decides whether one may rely on it. It always returns a verdict, which includes the
// claims whenever the evidence is genuine.
func (j *Judge) Decide(quote []byte, collateral *attest.Collateral, at time.Time) *Verdict {
	return j.decideFor(j.want, quote, collateral, at)
}

func (j *Judge) decideFor(want verdict.Want, quote []byte, collateral *attest.Collateral, at time.Time) *Verdict {
	q, err := attest.ParseEvidence(quote)
	if err != nil {
		return Refused(err)
	}
	verified, err := j.Verifier.Verify(q, collateral, at)
	if err != nil {
		return Refused(err)
	}

	claims := verified.Claims()
	v := &Verdict{OK: true, Status: claims.TCB.Status, Advisories: claims.TCB.Advisories, Claims: &claims}
	if !claims.TCB.Date.IsZero() {
		v.TCBDate = &claims.TCB.Date
	}
	if j.Admit != nil {
		err = j.Admit(verified, at)
		v.Unchecked = []string{"report_data"}
	} else {
		err = verdict.Check(verified, want, at)
		v.Unchecked = uncheckedBy(want)
	}
	if err != nil {
		v.Deny(stageOr(err, "policy"), err)
	}
	return v
}

func uncheckedBy(want verdict.Want) (names []string) {
	if want.Constraint == nil {
		names = append(names, "code")
	}
	if want.ReportData == nil {
		names = append(names, "report_data")
	}
	return names
}

// uncheckedMeanings explains the values of Verdict.Unchecked.
var uncheckedMeanings = map[string]string{
	"code":        "the code: any program can make such evidence. Name yours with --constraint",
	"report_data": "the report data: this may be a copy of an old quote",
}

// Refused returns a negative verdict for err. Its stage is that of an attest.Error, and "input" for any other error.
func Refused(err error) *Verdict {
	v := &Verdict{}
	v.Deny(stageOr(err, "input"), err)
	return v
}

func stageOr(err error, fallback string) string {
	if e, ok := errors.AsType[*attest.Error](err); ok {
		return string(e.Stage)
	}
	return fallback
}

// Deny turns v into a refusal at the given stage.
func (v *Verdict) Deny(stage string, err error) {
	v.OK = false
	v.Stage = stage
	v.Error = err.Error()
	v.Err = err
	if d, ok := errors.AsType[*policy.Denied](err); ok {
		v.Failures = cli.Clauses(d)
	}
}

// Write prints the verdict as a table. The verdict must have claims.
func (v *Verdict) Write(w io.Writer) {
	c := v.Claims
	table := cli.Rows{W: w}
	switch {
	case !v.OK:
		table.Add("verdict", "REFUSED at stage %s", v.Stage)
	case c.Root.Simulated:
		table.Add("verdict", "genuine under a SIMULATED root: this says nothing about hardware")
	default:
		table.Add("verdict", "genuine")
	}
	for _, name := range v.Unchecked {
		table.Add("NOT CHECKED", "%s", uncheckedMeanings[name])
	}
	table.Add("TEE", "%s, quote version %d", c.TEE, c.QuoteVersion)
	if x := c.Nitro; x != nil {
		fieldsOfClaims(x).WriteRows(table, c.TEE, c.Debug)
		table.Add("valid until", "%s", x.NotAfter.Format(time.RFC3339))
		return
	}

	table.Add("TCB status", "%v", v.Status)
	if c.TCB.Unknown != "" {
		table.Add("", "Intel calls it %q, which this version does not know", c.TCB.Unknown)
	}
	if len(v.Advisories) > 0 {
		table.Add("advisories", "%v", strings.Join(v.Advisories, " "))
	}
	if v.TCBDate != nil {
		table.Add("TCB date", "%v", v.TCBDate.Format(time.RFC3339))
	}
	writeMeasurements(table, c)
	table.Add("debug", "%v", c.Debug)
	table.Add("report data", "%v", hex.EncodeToString(c.ReportData[:]))
	table.Add("machine id", "%x", c.Platform.ID())

	if c.SNP != nil {
		key := fmt.Sprintf("key of chip %x", c.Platform.ChipID)
		if c.SNP.Provider != "" {
			key = "key of the provider " + c.SNP.Provider
		}
		table.Add("platform", "AMD %s, %s", c.SNP.Product, key)
		table.Add("collateral", "AMD's list %s, valid until %s", c.Collateral.AMDCRLNumber, c.Collateral.EarliestExpiry.Format(time.RFC3339))
		return
	}
	table.Add("platform", "FMSPC %x, %s CA", c.Platform.FMSPC, c.Platform.CA)
	table.Add("collateral", "evaluation %d, valid until %s", c.Collateral.TCBEvaluation,
		c.Collateral.EarliestExpiry.Format(time.RFC3339))
}

func writeMeasurements(table cli.Rows, c *attest.Claims) {
	if x := c.SGX; x != nil {
		table.Add("MRENCLAVE", "%v", hex.EncodeToString(x.MREnclave[:]))
		table.Add("MRSIGNER", "%v", hex.EncodeToString(x.MRSigner[:]))
		table.Add("product, SVN", "%d, %d", x.ISVProdID, x.ISVSVN)
	}
	if x := c.TDX; x != nil {
		table.Add("MRTD", "%v", hex.EncodeToString(x.MRTD[:]))
		if c.Azure == nil { // Azure's paravisor does not extend the RTMRs
			for i := range x.RTMR {
				table.Add(fmt.Sprintf("RTMR%d", i), "%v", hex.EncodeToString(x.RTMR[i][:]))
			}
		}
	}
	if x := c.SNP; x != nil {
		WriteSNP(table, &x.Report)
	}
	if x := c.Azure; x != nil {
		pcrs := make(map[int][]byte)
		for n, value := range x.PCRs {
			pcrs[n] = value[:]
		}
		WritePCRs(table, pcrs)
	}
}
