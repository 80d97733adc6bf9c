package inprocess

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/internal/platform"
)

// RunAgent runs the agent on a machine until ctx ends, and returns its exit code.
func RunAgent(ctx context.Context, place *platform.Place, log io.Writer, args ...string) int {
	streams := &cli.Streams{Out: log, Err: log}
	return cli.Run(ctx, guest.AgentCommand(streams, func() guest.Source { return machine{place} }), streams, args)
}

// machine implements guest.Source.
type machine struct{ place *platform.Place }

func (machine) Register(*cobra.Command) {}

func (m machine) Open(context.Context) (*platform.Place, string, error) { return m.place, "", nil }
