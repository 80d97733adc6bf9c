// Package evidence implements 'claviger evidence', which verifies AMD, Azure and AWS evidence from files, without a cluster.
package evidence

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Command returns 'claviger evidence' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("evidence", "Verify AMD, Azure and AWS attestation evidence offline", verifyCommand(s))
}

func verifyCommand(s *cli.Streams) *cobra.Command {
	var batch, at string
	var demands []string
	cmd := &cobra.Command{
		Use: "verify [KIND [PART=FILE...]]", Short: "Verify evidence from files",
		Long: `Verifies evidence of one kind from its parts, and prints what it proves. Nothing is fetched.

Each kind of evidence has these parts and accepts these --demand values:
` + kindsHelp() + `
Files are read as snpguest, AMD's service and tpm2-tools write them: DER, PEM, chains, extended reports, binary or text.
A part may be left out if the file of "report", "leaf" or "tpm_message" has it too. Unknown parts and demands are refused.
On AWS, nitro-tpm (or nitrotpm) is an EC2 instance, and nitro is a Nitro Enclave. The document is binary, hexadecimal or Base64.
Its leaf certificate is accepted up to 5 minutes early to allow for clock skew, unless you specify the time.

Demands are hexadecimal, except for vmpl=0, allow_debug=true, min_tcb=genoa-snp23-microcode84, pcrs={"4":"HEX"} and pcr_selection=[4,11].

The root of trust is the vendor's own, unless the part "root" names a certificate whose key is to be trusted instead.
Without a revocation list ("crl") revocation is not checked.

--batch reads one JSON object per line: {"id", "kind", "files": {PART: FILE}, "at", "demand": {NAME: VALUE}}. It answers each
with {"id", "valid", "reason", "detail", "claims"}. "valid" is null for kinds that are only parsed.

Exit code 1 means that the evidence was refused. A batch exits with 0 if every line was answered.`,
		Example: `  claviger evidence verify snp report=report.bin leaf=vcek.pem intermediate=cert_chain.pem crl=Milan.crl
  claviger evidence verify snp report=report.bin leaf=vcek.der intermediate=ask.der --demand "report_data=$REPORT_DATA"
  claviger evidence verify nitro document=attestation.cbor --demand "nonce=$CHALLENGE"
  claviger evidence verify --batch requests.jsonl`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if batch != "" {
				if len(args) > 0 || len(demands) > 0 || at != "" {
					return cli.Usagef("--batch takes everything from its lines: leave out the other arguments")
				}
				return verifyBatch(cmd.Context(), s, batch)
			}
			return verifyOne(s, args, at, demands)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&batch, "batch", "", "answer the requests in this `file`, one JSON object per line; - is standard input")
	flags.StringVar(&at, "at", "", "verify as of this `time`, such as 2026-12-24T10:00:00Z; default now")
	flags.StringArrayVar(&demands, "demand", nil, "require `NAME=VALUE`; may be repeated")
	return cmd
}

func verifyOne(s *cli.Streams, args []string, at string, demands []string) error {
	if len(args) == 0 {
		return cli.Usagef("specify the kind of evidence, one of %s, and its parts as PART=FILE", strings.Join(kindNames(), ", "))
	}
	r := request{Kind: args[0], Files: make(map[string]string)}
	for _, arg := range args[1:] {
		part, file, ok := strings.Cut(arg, "=")
		if !ok || part == "" || file == "" || r.Files[part] != "" {
			return cli.Usagef("%q: give each part once, as PART=FILE", arg)
		}
		r.Files[part] = file
	}
	if at != "" {
		r.At = &at
	}
	var err error
	r.Demand, err = parseDemandFlags(demands)
	if err != nil {
		return &cli.UsageError{Err: err}
	}

	a := r.evaluate(time.Now())
	if a.usageErr != nil {
		return &cli.UsageError{Err: a.usageErr}
	}
	if err := s.Print(a, a.writeText); err != nil {
		return err
	}
	if a.Valid != nil && !*a.Valid {
		return fmt.Errorf("refused: %s", a.Detail)
	}
	return nil
}

func kindNames() []string {
	names := make([]string, 0, len(kinds))
	for _, k := range kinds {
		names = append(names, k.name)
	}
	return names
}

func kindsHelp() string {
	var b strings.Builder
	for _, k := range kinds {
		parts := slices.Clone(k.parts)
		for _, p := range k.optional {
			parts = append(parts, "["+p+"]")
		}
		fmt.Fprintf(&b, "  %-10s %s\n", k.name, strings.Join(parts, " "))
		if k.demands != nil {
			fmt.Fprintf(&b, "  %-10s demands: %s\n", "", strings.Join(k.demands, " "))
		}
	}
	return b.String()
}
