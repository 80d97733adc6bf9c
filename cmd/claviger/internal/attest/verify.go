package attest

import (
	"encoding/json"
	"errors"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// verifyFlags holds the flags of 'claviger attest verify'. They describe what the relying party expects of a result.
type verifyFlags struct {
	cluster    connect.Flags
	nonce      string
	reportData string
	at         string
	want       client.Expect
}

func attestVerifyCommand(s *cli.Streams) *cobra.Command {
	var f verifyFlags
	cmd := &cobra.Command{
		Use: "verify TOKEN", Short: "Check a signed result offline against a pinned cluster",
		Long: `Verifies an attestation result offline, with the key that the cluster file pins. TOKEN is a file, or - for standard
input. The sender of a result may have chosen its nonce and constraint, and may have submitted a copy of a good quote.
So specify the nonce, the constraint and the report data that you expect. A weak constraint is refused. Use the --any flags
only to inspect a result, never to make a trust decision.

The exit code is 0 if the cluster affirms the evidence, or only warns that a fully patched SGX server needs software
hardening. It is 1 if the result is forged, does not match or has another status. --allow-warning also accepts other
warnings, such as outdated firmware.`,
		Example: `  claviger attest verify result.jwt --cluster cluster.json --constraint "C:$MRENCLAVE" --nonce "$NONCE" --report-data "$REPORT_DATA"
  claviger attest verify result.jwt --cluster cluster.json --any-constraint-unsafe --any-nonce-unsafe --any-report-data-unsafe`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error { return f.run(s, args[0]) },
	}
	flags := cmd.Flags()
	f.cluster.RegisterOffline(s, flags)
	flags.Lookup("cluster").Usage = "the cluster's folder, or the `file` that pins it; default $" + connect.ClusterVariable + "; needed unless a simulator is named"
	flags.StringVar(&f.want.Constraint, "constraint", "", "`text` of the constraint that must have been applied")
	flags.BoolVar(&f.want.AnyConstraintUnsafe, "any-constraint-unsafe", false, "accept a result with any constraint, or none")
	flags.StringVar(&f.nonce, "nonce", "", "expected nonce, in padded `base64url`; by default the result must have none")
	flags.BoolVar(&f.want.AnyNonceUnsafe, "any-nonce-unsafe", false, "accept any nonce, which allows replayed results")
	flags.StringVar(&f.reportData, "report-data", "", "128 `hex` digits that the evidence must carry")
	flags.BoolVar(&f.want.AnyReportDataUnsafe, "any-report-data-unsafe", false, verification.AnyReportDataHelp)
	flags.Uint64Var(&f.want.MinEpoch, "min-epoch", 0, "lowest `epoch` of the cluster to accept")
	flags.StringVar(&f.at, "at", "", "check as of this `time`, RFC 3339; default now")
	flags.BoolVar(&f.want.AllowWarning, "allow-warning", false, "also exit with 0 if the status is warning")
	return cmd
}

// verifiedResult is the JSON output of 'claviger attest verify'.
type verifiedResult struct {
	Status      ear.Status      `json:"status"`
	Vector      ear.Vector      `json:"vector"`
	Verdict     ear.Verdict     `json:"verdict"`
	PolicyIDs   []string        `json:"policy_ids"`
	Issuer      string          `json:"issuer"`
	KeyID       string          `json:"key_id"`
	IssuedAt    time.Time       `json:"issued_at"`
	Expires     time.Time       `json:"expires"`
	Nonce       api.Nonce       `json:"nonce,omitempty"`
	Claims      json.RawMessage `json:"claims,omitempty"`
	VerifierID  ear.VerifierID  `json:"verifier_id"`
	ReportBound bool            `json:"report_data_demanded"` // the requester of the result required specific report data
}

func (f *verifyFlags) run(s *cli.Streams, name string) error {
	// A cluster file in the working directory is not used by default, because it may have arrived together with the result.
	if !f.cluster.Named() {
		return cli.Usagef("--cluster is missing; specify the cluster file of the cluster that you trust")
	}
	v, err := pinnedVerifier(&f.cluster)
	if err != nil {
		return err
	}
	now, err := f.parseExpectations()
	if err != nil {
		return err
	}
	token, err := files.Read(s, name, files.Form[string]{As: paste.Token})
	if err != nil {
		return err
	}
	r, err := v.Verify(token, now, f.want)
	if refusal, ok := errors.AsType[*client.NotAffirmedError](err); ok {
		return errors.Join(printResult(s, refusal.Result), err)
	}
	if err != nil {
		return err
	}
	return printResult(s, r)
}

func printResult(s *cli.Streams, r *ear.Result) error {
	a := &r.Appraisal
	out := verifiedResult{
		Status:      a.Status,
		Vector:      a.Vector,
		Verdict:     a.Verdict,
		PolicyIDs:   append([]string{}, a.PolicyIDs...),
		Issuer:      r.Issuer,
		KeyID:       r.KeyID,
		IssuedAt:    r.IssuedAt,
		Expires:     r.Expires,
		Nonce:       r.Nonce,
		Claims:      a.Claims,
		VerifierID:  r.Verifier,
		ReportBound: a.EvidenceNonce != nil,
	}
	return s.Print(out, func(w io.Writer) {
		writeResult(w, r)
		cli.Rows{W: w}.Add("nonce", "%s", nonceText(r.Nonce))
	})
}

// parseExpectations checks the flags, completes f.want from them, and returns the time at which to verify the result.
func (f *verifyFlags) parseExpectations() (time.Time, error) {
	now := time.Now().UTC()
	var err error
	if f.at != "" {
		now, err = userinput.ParseInstant(f.at)
		if err != nil {
			return time.Time{}, err
		}
	}
	hasConstraint := f.want.Constraint != ""
	if hasConstraint == f.want.AnyConstraintUnsafe { // both or neither
		return time.Time{}, cli.Usagef("specify the expected code with --constraint, or inspect any result with --any-constraint-unsafe")
	}
	if hasConstraint {
		c, err := userinput.ParseConstraint("--constraint", f.want.Constraint)
		if err != nil {
			return time.Time{}, err
		}
		f.want.Constraint = c.String()
	}
	if f.nonce != "" {
		if f.want.AnyNonceUnsafe {
			return time.Time{}, cli.Usagef("--nonce and --any-nonce-unsafe contradict each other; leave one out")
		}
		f.want.Nonce, err = parseNonce(f.nonce)
		if err != nil {
			return time.Time{}, err
		}
	}
	f.want.ReportData, err = userinput.ParseReportData(f.reportData)
	if err != nil {
		return time.Time{}, err
	}
	return now, verification.RequireReportData(f.want.ReportData, f.want.AnyReportDataUnsafe)
}

// pinnedVerifier returns a verifier for tokens of the cluster that the cluster file pins.
func pinnedVerifier(cluster *connect.Flags) (*client.TokenVerifier, error) {
	file, err := cluster.PinnedOffline()
	if err != nil {
		return nil, err
	}
	return client.NewTokenVerifier(file.ClusterID, file.Manifest, file.IdentityKey)
}
