package fn

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

func fnHashCommand(s *cli.Streams) *cobra.Command {
	f := fnFlags{dir: "."}
	cmd := &cobra.Command{
		Use: "hash [BUNDLE]", Short: "Print the code hash that callers pin",
		Long: `Prints the code hash of a file or of the project, which is built if necessary. Nothing is sent over the network.
docs/reference/functions.md describes the hash.`,
		Example: "  claviger fn hash --dir passwords\n  claviger fn hash dist/bundle.js",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && cmd.Flags().Changed("dir") {
				s.Notice("warning: --dir has no effect with BUNDLE, which is relative to the working directory")
			}
			if len(args) == 1 && isModuleFile(args[0]) {
				code, err := readModule(s, args[0])
				if err != nil {
					return err
				}
				return fnHash(s, code)
			}
			if len(args) == 1 {
				code, err := s.ReadFile(args[0], client.MostCode)
				if err != nil {
					return err
				}
				return fnHash(s, code)
			}
			p, err := f.loadProject()
			if err != nil {
				return err
			}
			source, err := f.loadCode(s, p)
			if err != nil {
				return err
			}
			return fnHash(s, source.code)
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", f.dir, "project `directory`")
	return cmd
}

func fnHash(s *cli.Streams, code []byte) error {
	out := struct {
		CodeHash string `json:"code_hash"`
		Bytes    int    `json:"bytes"`
	}{client.HashCode(code).String(), len(code)}
	return s.Print(out, func(w io.Writer) { fmt.Fprintln(w, out.CodeHash) })
}
