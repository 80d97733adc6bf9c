package quote

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func quoteVerifyCommand(s *cli.Streams) *cobra.Command {
	var f verification.VerifyFlags
	cmd := &cobra.Command{
		Use: "verify", Short: "Verify a quote offline against collateral files",
		Long: `Verifies a quote exactly as the service does, from files and at a given time, without any network. It accepts evidence
from every supported platform. For separate files written by other tools, use 'claviger evidence verify'.

The collateral is a one-file bundle (--bundle), a directory that 'claviger collateral fetch' or 'import' keeps
(--collateral-dir: the quote says which set), or its five parts in single files. The document of an EC2 instance with
NitroTPM or of a Nitro Enclave needs no collateral. It expires within three hours, so verify an older one with --at.

The root of trust is the vendor's, pinned by its public key; --root names another one (a PEM certificate or public key), whose
evidence counts as simulated.

The exit code is 0 only if the evidence is genuine and not revoked, the enclave is not in debug mode, and the firmware is
not overdue. Without --constraint, that says nothing about the code, and the output says so. A constraint must not be
weak, and needs --report-data, because anybody can copy a quote. It accepts a debug enclave only with SEC:INSECURE, and
overdue firmware only if it names each advisory with ADVISORY.

--batch - reads JSON lines {"id", "quote", "tcb_info", "qe_identity", "pck_crl", "root_crl", "tcb_chain", "at", "report_data"}
from standard input ("amd_crl" in place of the five parts for AMD machines, and none of them for AWS), where the quote and
the parts are file names. It writes one JSON line {"id", "ok", "stage", "error", "status", "advisories", "tcb_date",
"unchecked", "claims"} for each, in the same order. It uses all cores, and each file of collateral is read once unless it
changes. Read "ok" in each line: the exit code of a batch is 1 only if a line could not be processed.`,
		Example: `  claviger quote verify --quote q.bin --bundle bundle.json
  claviger quote verify --quote q.bin --collateral-dir collateral --constraint "C:$MRENCLAVE" --report-data "$REPORT_DATA"
  claviger quote verify --quote q.bin --tcb-info tcb.json --qe-identity qe.json --pck-crl pck.der \
    --root-crl root.der --tcb-chain chain.pem --at 2025-06-20T00:00:00Z
  claviger quote verify --quote attestation.cbor
  claviger quote verify --batch - --base vectors <cases.jsonl`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.Run(cmd.Context(), s) },
	}
	flags := cmd.Flags()
	flags.StringVar(&f.Files.Quote, "quote", "", "raw quote `file`")
	flags.StringVar(&f.Bundle, "bundle", "", "bundle `file` with the collateral")
	flags.StringVar(&f.Dir, "collateral-dir", "", "`directory` with sets of collateral, one of them for the quote")
	f.Files.RegisterCollateral(flags)
	f.Register(flags)
	flags.StringVar(&f.Base, "base", "", "`directory` against which relative paths are resolved")
	flags.StringVar(&f.Batch, "batch", "", "read JSON lines from this `file`; - is standard input")
	return cmd
}
