package key

import (
	"bytes"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/paste"
)

// blobHeader is the JSON output of 'claviger key inspect'. It identifies the key that a sealed blob needs. Nothing in it is
// verified, which its first field states.
type blobHeader struct {
	Verified bool `json:"verified"` // always false
	seal.Header
}

func keyInspectCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "inspect FILE", Short: "Show which key a sealed blob needs",
		Long: `Shows the header of a blob sealed with the Go package enclave/seal: its cluster, constraint or policy, and key name and
version. Check this before you retire a key version or decommission a cluster. The command works offline and does not
verify the header.`,
		Example: "  claviger key inspect orders.sealed\n  claviger key inspect --json - <orders.sealed | jq -r .constraint",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			h, err := readBlobHeader(s, args[0])
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			return s.Print(blobHeader{Header: h}, func(w io.Writer) {
				fmt.Fprintln(w, "NOT VERIFIED: whoever wrote this file chose every value below.")
				table := cli.Rows{W: w}
				table.Add("bound to", "%s", h.Constraint)
				table.Add("key", "%s", h.Name)
				addVersionRow(table, h.Version)
				table.Add("cluster", "%s", h.ClusterID)
			})
		},
	}
}

// readBlobHeader reads the header from the start of a sealed blob. It also accepts a blob that was saved in a text encoding.
func readBlobHeader(s *cli.Streams, name string) (seal.Header, error) {
	raw, err := s.ReadStart(name, paste.MaxFile)
	if err != nil {
		return seal.Header{}, err
	}
	h, err := seal.Inspect(bytes.NewReader(raw))
	if err == nil {
		return h, nil
	}
	if binary, decodeErr := paste.Binary(raw, "sealed blob", seal.Magic); decodeErr == nil {
		return seal.Inspect(bytes.NewReader(binary))
	}
	return h, err
}
