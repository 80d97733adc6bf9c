// Package attest implements 'claviger attest', which asks a cluster to verify a quote and sign the attestation result,
// and its subcommands, which verify such a result offline.
package attest

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
)

// attestFlags holds the flags of 'claviger attest'. They describe the request to the attestation service.
type attestFlags struct {
	cluster       connect.Flags
	image         connect.ImageFlags
	quote         string
	collateral    string
	constraint    string
	reportData    string
	anyReportData bool
	nonce         string
	tokenAlg      string
	tokenOut      string
}

// Command returns 'claviger attest' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	var f attestFlags
	cmd := &cobra.Command{
		Use: "attest", Short: "Have a cluster verify a quote and sign the attestation result",
		Long: `Sends a quote to the pinned cluster and prints the verdict. The input is a raw quote, an Open Enclave report, or a quote
from an enclave that this command simulates. NitroTPM and Nitro Enclave attestation documents are accepted if the
operators have allowed AWS.

The cluster signs the verdict as an EAT Attestation Result, a JWT that can be verified offline. Save it with --token-out
and check it with 'claviger attest verify'. Without --constraint, the result says nothing about the code, and is never
"affirming". The nonce proves that the result is fresh. To prove that the evidence is fresh, have the enclave hash a
fixed label and your challenge into its report data, and pass that hash with --report-data, which --quote with
--constraint requires. An enclave that quotes a caller's value unchanged lets that caller obtain its keys.

The exit code is 1 if the evidence was refused. A debug enclave is always refused. Overdue firmware and a weak constraint
are refused unless the operators have made an exception. The result is still printed and saved.`,
		Example: `  claviger attest --cluster cluster.json --quote quote.bin --constraint "C:$MRENCLAVE" --report-data "$REPORT_DATA" --token-out result.jwt
  claviger attest --sim tour/world.json --machine laptop --image orders --token-out result.jwt
  claviger attest verify result.jwt --cluster cluster.json --constraint "C:$MRENCLAVE" --nonce "$NONCE" --report-data "$REPORT_DATA"`,
		Args: cli.NoCommand,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd, s) },
	}
	flags := cmd.Flags()
	f.cluster.Register(s, flags)
	f.image.Register(cmd)
	flags.StringVar(&f.quote, "quote", "", "`file` with a raw quote, an Open Enclave report or an AWS attestation document; - is standard input")
	flags.StringVar(&f.collateral, "bundle", "", "bundle `file` with the quote's collateral; default the cluster's own")
	cli.Renamed(flags, "collateral", "bundle")
	flags.StringVar(&f.constraint, "constraint", "", "`text` of a policy constraint that the evidence must satisfy")
	flags.StringVar(&f.reportData, "report-data", "",
		"128 `hex` digits that the evidence must carry; a simulated enclave uses them as its report data")
	flags.BoolVar(&f.anyReportData, "any-report-data-unsafe", false, verification.AnyReportDataHelp)
	flags.StringVar(&f.nonce, "nonce", "", "nonce to include in the result: 8 to 64 bytes in padded `base64url`; default random")
	flags.StringVar(&f.tokenAlg, "token-alg", "", algHelp)
	flags.StringVar(&f.tokenOut, "token-out", "", "write the signed result to this `file`")
	cmd.AddCommand(attestVerifyCommand(s), attestKeysCommand(s))
	return cmd
}

const algHelp = "algorithm `name` in the result: EdDSA (default), or Ed25519 for libraries that require it"

// verdictWithNonce is the JSON output of 'claviger attest': the verdict, and the nonce that its token contains.
type verdictWithNonce struct {
	api.Verdict
	Nonce api.Nonce `json:"nonce"`
}

func (f *attestFlags) run(cmd *cobra.Command, s *cli.Streams) error {
	req, err := f.buildRequest()
	if err != nil {
		return err
	}
	t, err := f.openTarget(cmd)
	if err != nil {
		return err
	}
	ctx, cancel, err := f.cluster.Limited(cmd.Context())
	if err != nil {
		return err
	}
	defer cancel()

	req.Quote, req.Collateral, err = f.loadEvidence(ctx, s, t, req)
	if err != nil {
		return err
	}
	// The notice about waiting starts only now, because reading the evidence may have blocked on a pipe.
	stopNotice := connect.Patiently(s, "the cluster to answer", f.cluster.Timeout)
	defer stopNotice()

	c, err := t.Client(nil)
	if err != nil {
		return err
	}
	defer c.Close()
	out, err := files.Open(f.tokenOut)
	if err != nil {
		return err
	}
	defer out.Drop()

	verdict, err := c.Attest(ctx, req)
	if err != nil {
		return connect.Unreached(err)
	}
	if err := out.Write([]byte(verdict.Token + "\n")); err != nil {
		return err
	}
	if err := f.printVerdict(s, t, req, verdict); err != nil {
		return err
	}
	return verdictError(verdict)
}

// openTarget opens the cluster that will verify the evidence. With --quote, it refuses the flags that describe a
// simulated enclave, and it refuses a simulated cluster that the user has not named explicitly (see MayJudge).
func (f *attestFlags) openTarget(cmd *cobra.Command) (*connect.Target, error) {
	if f.quote == "" {
		return f.cluster.Open()
	}
	err := cli.Unused(cmd, "with --quote: it describes a simulated enclave. Use --constraint to set requirements for a quote",
		"kind", "image-version", "signer", "prod", "svn", "debug-enclave", "out-of-date-tcb")
	if err != nil {
		return nil, err
	}
	t, err := f.cluster.Open()
	if err != nil {
		return nil, err
	}
	if err := t.MayJudge(); err != nil {
		return nil, err
	}
	return t, nil
}

// printVerdict prints the verdict. The text is taken from the signed token, so that it shows what a relying party will see.
func (f *attestFlags) printVerdict(s *cli.Streams, t *connect.Target, req api.AttestRequest, verdict api.Verdict) error {
	keys, err := ear.NewKeys(t.File.IdentityKey)
	if err != nil {
		return err
	}
	result, err := ear.Verify(verdict.Token, keys, verdict.Time, req.Nonce)
	if err != nil {
		return err
	}
	return s.Print(verdictWithNonce{verdict, req.Nonce}, func(w io.Writer) {
		writeResult(w, result)
		cli.Rows{W: w}.Add("nonce", "%s", nonceText(req.Nonce))
		if f.tokenOut != "" {
			cli.Rows{W: w}.Add("token", "%s; check it with: claviger attest verify %s --cluster %s",
				f.tokenOut, remedy.Path(f.tokenOut), remedy.Path(f.cluster.ClusterFile()))
		}
	})
}

// verdictError returns the error for a negative verdict, and nil for a positive one.
func verdictError(v api.Verdict) error {
	if v.OK {
		return nil
	}
	p := api.NewProblem(v.Code, v.Error)
	p.Stage = v.Stage
	p.Failures = v.Failures
	return p
}

// buildRequest checks the flags and returns the request that they describe, without the evidence.
func (f *attestFlags) buildRequest() (api.AttestRequest, error) {
	req := api.AttestRequest{Constraint: f.constraint, TokenAlg: f.tokenAlg}
	if err := api.CheckAlg(f.tokenAlg); err != nil {
		return req, cli.Usagef("--token-alg: %w", err)
	}
	hasQuote := f.quote != ""
	hasSimulatedEnclave := f.image.Machine != "" || f.image.Image.Name != ""
	if hasQuote == hasSimulatedEnclave { // both or neither
		return req, cli.Usagef("specify either a quote with --quote, or a simulated enclave with --sim, --machine and --image")
	}
	if f.constraint != "" {
		c, err := userinput.ParseConstraint("--constraint", f.constraint)
		if err != nil {
			return req, err
		}
		req.Constraint = c.String()
	}
	var err error
	req.ReportData, err = userinput.ParseReportData(f.reportData)
	if err != nil {
		return req, err
	}
	if hasQuote && f.constraint != "" { // a simulated enclave makes a new quote
		if err := verification.RequireReportData(req.ReportData, f.anyReportData); err != nil {
			return req, err
		}
	}
	if f.nonce == "" {
		req.Nonce = make(api.Nonce, 32)
		rand.Read(req.Nonce) // never fails
		return req, nil
	}
	req.Nonce, err = parseNonce(f.nonce)
	return req, err
}

// loadEvidence returns the quote to send, read from the --quote file or produced by a simulated enclave. It also returns the
// collateral bundle from --bundle or from the simulator, or nil if there is none.
func (f *attestFlags) loadEvidence(ctx context.Context, s *cli.Streams, t *connect.Target, req api.AttestRequest) (quote, bundle []byte, err error) {
	if f.collateral != "" {
		c, err := files.Read(s, f.collateral, files.Bundle)
		if err != nil {
			return nil, nil, err
		}
		bundle, err = c.Marshal()
		if err != nil {
			return nil, nil, err
		}
	}
	if f.quote != "" {
		quote, err = files.Read(s, f.quote, files.Quote)
		return quote, bundle, err
	}
	tee, err := f.image.Launch(t)
	if err != nil {
		return nil, nil, err
	}
	var reportData [64]byte
	if req.ReportData != nil {
		reportData = *req.ReportData
	}
	ev, err := simworld.Attest(t.World, tee)(ctx, reportData)
	if err != nil {
		return nil, nil, err
	}
	if bundle == nil {
		bundle = ev.Collateral
	}
	return ev.Quote, bundle, nil
}

func parseNonce(text string) (api.Nonce, error) {
	var n api.Nonce
	if err := n.UnmarshalText([]byte(text)); err != nil {
		return nil, cli.Usagef("--nonce: %w", err)
	}
	return n, nil
}

func nonceText(n api.Nonce) string {
	text, err := n.MarshalText()
	if err != nil || n == nil {
		return "none"
	}
	return string(text)
}

// describeVerdict explains in one line what the result means for a relying party.
func describeVerdict(r *ear.Result) string {
	a := &r.Appraisal
	switch {
	case a.Label == ear.LabelUnverified:
		return "REFUSED: the evidence could not be verified"
	case !a.Verdict.OK:
		return "REFUSED: the evidence is genuine, but does not meet the requirements"
	case r.Evidence.Debug:
		return "DEBUG: genuine, but the host can read and change this enclave"
	case len(a.PolicyIDs) == 0:
		return "genuine; no constraint was given, so the code's identity was not checked"
	case a.Status == ear.Affirming:
		return "affirmed: genuine, and it satisfies the constraint"
	}
	return "genuine, and it satisfies the constraint; some claims have warnings"
}

// writeResult prints a verified result as a table.
func writeResult(w io.Writer, r *ear.Result) {
	table := cli.Rows{W: w}
	a := &r.Appraisal
	table.Add("verdict", "%s", describeVerdict(r))
	if r.Evidence != nil && r.Evidence.Simulated {
		table.Add("root of trust", "SIMULATED: this says nothing about hardware")
	}
	if a.Verdict.Error != "" {
		table.Add("reason", "%s", a.Verdict.Error)
	}
	for _, f := range a.Verdict.Failures {
		table.Add("failed "+f.Clause, "want %s, got %s (%s)", f.Want, f.Got, f.Hint)
	}
	table.Add("status", "%s", a.Status)
	for name, value := range a.Vector.All() {
		table.Add(name, "%d (%s)", value, value.Tier())
	}
	writeEvidence(table, r.Evidence)
	if a.Verdict.Constraint != "" {
		table.Add("constraint", "%s", a.Verdict.Constraint)
	}
	table.Add("signed by", "%s, epoch %d", r.Issuer, a.Verdict.Epoch)
	table.Add("verifier", "%s %s", r.Verifier.Developer, r.Verifier.Build)
	table.Add("good", "from %s until %s", r.IssuedAt.Format(time.RFC3339), r.Expires.Format(time.RFC3339))
}

func writeEvidence(table cli.Rows, e *ear.Evidence) {
	if e == nil {
		return
	}
	table.Add("TEE", "%s, TCB status %s", e.TEE, e.Status)
	if len(e.Advisories) > 0 {
		table.Add("advisories", "%s", strings.Join(e.Advisories, " "))
	}
	if x := e.SGX; x != nil {
		table.Add("MRENCLAVE", "%s", hex.EncodeToString(x.MREnclave[:]))
		table.Add("MRSIGNER", "%s", hex.EncodeToString(x.MRSigner[:]))
		table.Add("product, SVN", "%d, %d", x.ISVProdID, x.ISVSVN)
	}
	if x := e.TDX; x != nil {
		table.Add("MRTD", "%s", hex.EncodeToString(x.MRTD[:]))
		for i := range x.RTMR {
			table.Add(fmt.Sprintf("RTMR%d", i), "%s", hex.EncodeToString(x.RTMR[i][:]))
		}
	}
	if x := e.SNP; x != nil {
		table.Add("MEASUREMENT", "%x", x.Measurement)
		table.Add("HOST_DATA", "%x", x.HostData)
	}
	for _, n := range slices.Sorted(maps.Keys(e.PCRs)) {
		table.Add(fmt.Sprintf("PCR%d", n), "%x", e.PCRs[n])
	}
	if x := e.Nitro; x != nil {
		for _, n := range slices.Sorted(maps.Keys(x.PCRs)) {
			if x.PCRs[n] != [48]byte{} {
				table.Add(fmt.Sprintf("PCR%d", n), "%x", x.PCRs[n])
			}
		}
		table.Add("document", "created at %s, valid until %s", x.Timestamp.Format(time.RFC3339), x.NotAfter.Format(time.RFC3339))
	}
	if e.ReportData != [64]byte{} {
		table.Add("report data", "%s", hex.EncodeToString(e.ReportData[:]))
	}
	if e.Status == attest.StatusRevoked || e.Status == attest.StatusNotSupported {
		table.Add("attention", "no constraint accepts this TCB status")
	}
}
