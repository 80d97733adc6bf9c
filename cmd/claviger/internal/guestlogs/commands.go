// Package guestlogs implements 'claviger guest ps' and 'claviger guest logs', which read from a running guest.
package guestlogs

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/internal/lazyregexp"
)

const guestHelp = `

Without --address, the command reads from the guest that 'claviger guest up' runs for the current directory.

A production guest answers only if its Compose file lists your SSH key under x-claviger.log_readers. The command checks that the guest
has a certificate for --policy from the cluster. With --ca, it also works while the cluster is unreachable.`

const exampleFlags = " --address notes.acme.example --policy acme/notes --cluster cluster.json --key ~/.ssh/id_ed25519"

// PsCommand returns the command 'claviger guest ps'.
func PsCommand(s *cli.Streams) *cobra.Command {
	var guest guestFlags
	cmd := &cobra.Command{
		Use: "ps", Short: "Show the state of a running guest's services",
		Long:    "Lists each service of the Compose file with its state, its restarts since the guest booted, and its last event." + guestHelp,
		Example: "  claviger guest ps\n  claviger guest ps" + exampleFlags,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return guest.withClient(cmd, func(ctx context.Context, client *logapi.Client) error {
				services, err := client.Services(ctx)
				if err != nil {
					return err
				}
				return s.Print(map[string]any{"services": services}, func(w io.Writer) { printServices(w, services) })
			})
		},
	}
	guest.register(s, cmd)
	return cmd
}

func printServices(w io.Writer, services []logapi.Service) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintln(table, "SERVICE\tSTATE\tRESTARTS\tLAST EVENT")
	for _, service := range services {
		state := service.State
		if service.Health != "" {
			state += " (" + service.Health + ")"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\n", service.Name, state, service.Restarts, singleLine(service.LastEvent))
	}
}

// LogsCommand returns the command 'claviger guest logs'.
func LogsCommand(s *cli.Streams) *cobra.Command {
	var guest guestFlags
	var query logapi.Query
	var tail string
	var timestamps bool
	cmd := &cobra.Command{
		Use: "logs [SERVICE...]", Short: "Show the logs of a running guest's services",
		Long: `Prints the logs of the named services, or of all. What a container has printed follows 'NAME |', and the guest's own messages about it
follow 'NAME *'. Colours are removed, and other control characters are escaped. The guest keeps logs in memory, so a reboot erases them.` + guestHelp,
		Example: "  claviger guest logs --follow\n  claviger guest logs web --tail 100" + exampleFlags,
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := completeQuery(&query, args, tail); err != nil {
				return err
			}
			return guest.withClient(cmd, func(ctx context.Context, client *logapi.Client) error {
				err := client.Logs(ctx, query, func(entry logapi.Entry) error { return printEntry(s, entry, timestamps) })
				if query.Follow && ctx.Err() != nil { // Ctrl-C is the usual end
					return nil
				}
				return err
			})
		},
	}
	guest.register(s, cmd)
	flags := cmd.Flags()
	flags.BoolVarP(&query.Follow, "follow", "f", false, "keep printing new lines")
	flags.StringVarP(&tail, "tail", "n", "all", "begin with this `number` of the newest lines, counted over all selected services")
	flags.DurationVar(&query.Since, "since", 0, "leave out lines that are older than this, such as 10m")
	flags.BoolVarP(&timestamps, "timestamps", "t", false, "show the time of each line, by the guest's clock")
	flags.BoolVar(&query.System, "system", false, "show the guest's whole journal, which also says why a secret was not delivered")
	return cmd
}

func completeQuery(query *logapi.Query, services []string, tail string) error {
	if query.System && len(services) > 0 {
		return cli.Usagef("--system includes all services, so do not name any")
	}
	if query.Since < 0 {
		return cli.Usagef("--since %s: write a duration above zero, such as 10m", query.Since)
	}
	query.Services = services
	if tail == "all" {
		query.Tail = logapi.AllEntries
		return nil
	}
	lines, err := strconv.ParseUint(tail, 10, 31)
	if err != nil {
		return cli.Usagef("--tail %.40q: write a number of lines, or 'all'", tail)
	}
	query.Tail = int(lines)
	return nil
}

// colourPattern matches the sequences that only change the look of text. Many servers print them, and they are unreadable when escaped.
var colourPattern = lazyregexp.New(`\x1b\[[0-9;]{0,32}m`)

// printEntry begins every line with its source, so that a container cannot imitate another one, or the guest.
func printEntry(s *cli.Streams, entry logapi.Entry, timestamps bool) error {
	if s.JSON {
		return s.PrintJSON(entry)
	}
	separator := " | "
	if entry.Event {
		separator = " * "
	}
	prefix := singleLine(entry.Source) + separator
	if timestamps {
		prefix += entry.Time.UTC().Format("2006-01-02T15:04:05.000Z ")
	}
	for line := range strings.SplitSeq(colourPattern.ReplaceAllString(entry.Text, ""), "\n") {
		if _, err := fmt.Fprintln(s.Out, cli.Plain(prefix+line)); err != nil {
			return err
		}
	}
	return nil
}

func singleLine(text string) string { return strings.Join(strings.Fields(text), " ") }
