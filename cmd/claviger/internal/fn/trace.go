package fn

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// maxTraceInput bounds the text that 'fn trace' reads, in bytes.
const maxTraceInput = 16 << 20

func fnTraceCommand(s *cli.Streams) *cobra.Command {
	f := fnFlags{dir: "."}
	cmd := &cobra.Command{
		Use: "trace [FILE]", Short: "Show the source lines of a stack trace from your own client",
		Long: `Reads a file or standard input to its end, and prints it with each position such as bundle:19871:10 replaced by the
source file, line and column. The stack trace must come from the code that ` + deploymentFile + ` names.
The command uses the source map in the project's folder. Nothing is sent over the network.`,
		Example: "  node client.js 2>&1 | claviger fn trace --dir passwords\n  claviger fn trace error.log",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return f.printWithSourcePositions(s, "-")
			}
			return f.printWithSourcePositions(s, args[0])
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", f.dir, "project `directory`")
	return cmd
}

func (f *fnFlags) printWithSourcePositions(s *cli.Streams, file string) error {
	deployed, err := readTarget(s, filepath.Join(f.dir, deploymentFile))
	if err != nil {
		return err
	}
	trace := f.findSourceMap(s, deployed.Code)
	if trace == nil {
		return fmt.Errorf("the project has no source map for the deployed code: check out the deployed sources and run 'claviger fn build%s'\n"+
			"If the project is one file that needs no build, the positions already refer to that file", f.repeatFlags())
	}
	raw, err := s.ReadFile(file, maxTraceInput)
	if err != nil {
		return err
	}
	text := strings.ReplaceAll(string(raw), "\r\n", "\n") // Print would escape each carriage return
	out := struct {
		Text string `json:"text"`
	}{trace.Stack(text)}
	if out.Text == text {
		s.Notice("warning: the input has no position of the deployed code, such as bundle:12:3; pass the error's functionStack as UTF-8 text")
	}
	return s.Print(out, func(w io.Writer) { fmt.Fprint(w, out.Text) })
}
