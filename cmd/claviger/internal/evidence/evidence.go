// Package evidence implements 'claviger evidence', which verifies AMD, Azure and AWS evidence from files, without a cluster.
package evidence

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/kds/api"
)

// Command returns 'claviger evidence' with its subcommands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("evidence", "Verify AMD, Azure and AWS attestation evidence offline", verifyCommand(s))
}

func verifyCommand(s *cli.Streams) *cobra.Command {
	var f verification.VerifyFlags
	cmd := &cobra.Command{
		Use: "verify [KIND [PART=FILE...]]", Short: "Verify evidence from files",
		Long: `Assembles evidence from the files that other tools write, and verifies it as 'claviger quote verify' does, with the same
flags, output and exit code. Nothing is fetched. Each kind of evidence needs these parts:

` + kindsHelp() + `
Files are read as snpguest, AMD's service and tpm2-tools write them: DER, PEM, chains, extended reports, binary or text.
A part may be left out if the file of "report", "leaf" or "tpm_message" has it too. "crl" is AMD's revocation list.
On AWS, nitro-tpm (or nitrotpm) is an EC2 instance, and nitro is a Nitro Enclave. The document is binary, hexadecimal or Base64.
On Azure, --report-data is required. The TPM must have quoted only the SHA-256 bank, with this qualifying data: the SHA-256
of "claviger/azure/v1" and the 64 bytes of report data.

--batch runs test vectors through the parsers and signature checks, and checks no constraint. It reads one JSON object per
line: {"id", "kind", "files": {PART: FILE}, "at", "demand": {NAME: VALUE}}, and answers each with {"id", "valid", "reason",
"detail", "claims"}. It exits with 0 if every line was answered. A line may name its own root certificate as the part
"root". Only then is "crl" optional, and AMD's firmware not rated. The kinds amd-issuer, snp-claims and azure-hcl exist only
here, and "valid" is null for the last two. The demands are report_data, nonce, user_data, public_key and min_tcb in
hexadecimal, and vmpl, allow_debug, pcrs and pcr_selection.`,
		Example: `  claviger evidence verify snp report=report.bin leaf=vcek.pem intermediate=cert_chain.pem crl=Genoa.crl
  claviger evidence verify nitro document=attestation.cbor --constraint "$CONSTRAINT" --report-data "$REPORT_DATA"
  claviger evidence verify --batch vectors.jsonl`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.Batch == "" {
				return verifyOne(s, &f, args)
			}
			if len(args) > 0 || f != (verification.VerifyFlags{Batch: f.Batch}) {
				return cli.Usagef("--batch takes everything from its lines: leave out the other arguments")
			}
			return verifyBatch(cmd.Context(), s, f.Batch)
		},
	}
	f.Register(cmd.Flags())
	cmd.Flags().StringVar(&f.Batch, "batch", "", "answer the test vectors in this `file`, one JSON object per line; - is standard input")
	return cmd
}

func verifyOne(s *cli.Streams, f *verification.VerifyFlags, args []string) error {
	k, parts, err := readArguments(args)
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	reportData, err := userinput.ParseReportData(f.ReportData)
	if err != nil {
		return err
	}
	err = f.RunOn(s, func(*verification.Judge, time.Time) ([]byte, *attest.Collateral, error) {
		evidence, err := assemble(attest.TEE(k.name), parts, reportData)
		return evidence, collateralOf(parts), err
	})
	return explainMisplacedCertificates(parts, err)
}

// readArguments reads the parts that the command line names. It requires the revocation list, and takes no root.
func readArguments(args []string) (*kind, map[string][]byte, error) {
	var k *kind
	if len(args) > 0 {
		k = findKind(args[0])
	}
	if k == nil || k.batchOnly {
		return nil, nil, fmt.Errorf("specify one of these kinds of evidence, and its parts as PART=FILE:\n%s", strings.TrimRight(kindsHelp(), "\n"))
	}
	names := make(map[string]string)
	for _, arg := range args[1:] {
		part, file, ok := strings.Cut(arg, "=")
		if !ok || part == "" || file == "" || names[part] != "" {
			return nil, nil, fmt.Errorf("%q: give each part once, as PART=FILE", arg)
		}
		names[part] = file
	}
	parts, err := readParts(&kind{name: k.name, parts: k.partsForVerdict()}, names)
	return k, parts, err
}

// assemble returns the parts as one piece of evidence, in the form that enclaves send to the cluster.
func assemble(tee attest.TEE, parts map[string][]byte, reportData *api.ReportData) ([]byte, error) {
	if tee == attest.SNP {
		return attest.SNPEvidence(parts["report"], parts["leaf"], parts["intermediate"])
	}
	if tee.OnAWS() {
		q, err := attest.ParseEvidence(parts["document"])
		if err == nil && q.TEE() != tee {
			return nil, fmt.Errorf("document: its kind is %s, whose measurement registers have different meanings than in %s", q.TEE(), tee)
		}
		return parts["document"], err
	}

	if reportData == nil {
		return nil, cli.Usagef("--report-data is missing; on Azure, the TPM's quote has only its hash")
	}
	banks, err := readPCRs(parts["pcrs"], parts["tpm_message"])
	if err != nil {
		return nil, err
	}
	p := attest.AzureParts{
		HCLReport:  parts["hcl_report"],
		Message:    parts["tpm_message"],
		Signature:  parts["tpm_signature"],
		ReportData: *reportData,
		Leaf:       parts["leaf"],
		Issuer:     parts["intermediate"],
		TDQuote:    parts["td_quote"],
	}
	for n := range p.PCRs {
		copy(p.PCRs[n][:], banks[azure.SHA256][n])
	}
	return attest.AzureEvidence(p)
}

func collateralOf(parts map[string][]byte) *attest.Collateral {
	return &attest.Collateral{
		TCBInfo:         parts["tcb_info"],
		QEIdentity:      parts["qe_identity"],
		TCBSigningChain: parts["tcb_chain"],
		PCKCRL:          parts["pck_crl"],
		RootCRL:         parts["root_crl"],
		AMDCRL:          parts["crl"],
	}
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
		if !k.batchOnly {
			fmt.Fprintf(&b, "  %-10s %s\n", k.name, strings.Join(k.partsForVerdict(), " "))
		}
	}
	return b.String()
}
