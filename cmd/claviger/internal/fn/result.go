package fn

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/pause"
)

// printStarted prints the ID of an asynchronous call. err is the error from starting it. If it is unknown whether the
// runtime accepted the call, the returned error includes the ID, so that the user can check.
func printStarted(s *cli.Streams, id client.Invocation, err error) error {
	switch client.OutcomeOf(err) {
	case client.OutcomeNotHappened:
		return err
	case client.OutcomeUnknown:
		return fmt.Errorf("it is unknown whether the call was accepted; check with 'claviger fn result %s': %w", id, err)
	}
	out := struct {
		Invocation string         `json:"invocation"`
		Outcome    client.Outcome `json:"outcome"`
	}{id.String(), client.OutcomeHappened}
	return s.Print(out, func(w io.Writer) { fmt.Fprintln(w, out.Invocation) })
}

func fnResultCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var seen seenState
	var wait bool
	cmd := &cobra.Command{
		Use: "result ID", Short: "Print the result of an asynchronous call",
		Long:    `Prints the result of 'claviger fn call --async'. Anyone with the call's id can fetch the result for one day.`,
		Example: "  claviger fn result --dir passwords --sim tour/world.json 0f3c6a52e1b84d2f9a7745b0c1d2e3f4",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := client.ParseInvocation(args[0])
			if err != nil {
				return cli.Usagef("%.40q is not a valid id: 'claviger fn call --async' prints one, of 32 hex digits", args[0])
			}
			ctx, cancel, err := f.cluster.Limited(cmd.Context())
			if err != nil {
				return err
			}
			defer cancel()
			c, trace, err := f.newCallClient(ctx, s, "", &seen)
			if err != nil {
				return err
			}
			defer seen.saveFrom(s, c)
			result, err := c.Result(ctx, id)
			for wait && errors.Is(err, client.ErrPending) {
				if pause.For(ctx, pollInterval) != nil {
					return withOutcome(fmt.Errorf("the call has not finished after %v; try again, or use a longer --timeout", f.cluster.Timeout), err)
				}
				result, err = c.Result(ctx, id)
			}
			if err != nil {
				return f.reportFailedCall(s, err, trace, &seen)
			}
			defer f.adviseOnLogs(s, result.Logs)
			return withOutcome(printResult(s, result, trace), nil)
		},
	}
	f.registerFlags(s, cmd)
	seen.registerFlag(cmd)
	cmd.Flags().BoolVar(&wait, "wait", false, "wait for the result, up to --timeout")
	return cmd
}

// pollInterval is the delay between two requests of a command that polls the runtime.
const pollInterval = time.Second
