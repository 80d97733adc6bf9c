package fn

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/redact"
)

// ownerSession holds what a command needs to send requests to a function host as the project's owner.
type ownerSession struct {
	*fnFlags
	project *fnProject
	key     ed25519.PrivateKey
	client  *client.Client
}

// ownerCommand completes cmd as a command for the project's owner. The command loads the project and the owner's key,
// creates a client for the function host, and then calls run.
func ownerCommand(s *cli.Streams, cmd *cobra.Command, run func(context.Context, *ownerSession, []string) error) *cobra.Command {
	o := ownerSession{fnFlags: &fnFlags{}}
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		o.project, err = o.loadProject()
		if err != nil {
			return err
		}
		if runtime, _ := cmd.Flags().GetString(runtimeFlag); runtime != "" {
			o.project.Runtime, err = resolveRuntime(cmd.Context(), &o.cluster, runtime)
			if err != nil {
				return err
			}
		}
		o.key, err = ReadOwner(s, cli.Below(o.dir, o.project.Owner))
		if err != nil {
			return err
		}
		err = o.withTimeout(cmd.Context(), func(ctx context.Context) error {
			o.client, err = o.newClient(ctx, o.project.Host, client.Target{Runtime: o.project.Runtime})
			return err
		})
		if err != nil {
			return err
		}
		return run(cmd.Context(), &o, args)
	}
	o.registerFlags(s, cmd)
	return cmd
}

// withTimeout runs one request under the command's timeout.
func (o *ownerSession) withTimeout(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel, err := o.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	return request(ctx)
}

func fnListCommand(s *cli.Streams) *cobra.Command {
	return ownerCommand(s, &cobra.Command{
		Use: "list", Short: "List the projects that you have on a function host",
		Long:    "Lists the projects on this project's host that have the same owner. The request is signed with the owner's key and encrypted.",
		Example: "  claviger fn list --dir passwords --sim tour/world.json",
		Args:    noArguments,
	}, func(ctx context.Context, o *ownerSession, _ []string) error {
		var list client.Projects
		err := o.withTimeout(ctx, func(ctx context.Context) (err error) {
			list, err = o.client.Projects(ctx, o.key)
			return err
		})
		if err != nil {
			return err
		}
		return s.Print(list, func(w io.Writer) {
			for _, p := range list.Projects {
				var when, state string
				if p.Deployed != nil {
					when = p.Deployed.Format(time.DateTime) + "Z"
				}
				if p.Deleted {
					state = "  deleted; it still counts against the project limit"
				}
				fmt.Fprintf(w, "%-24s sequence %-5d %.16s…  %8.1f KiB  %s%s\n",
					cli.Plain(p.Name), p.Sequence, p.CodeHash, float64(p.DiskBytes)/(1<<10), when, state)
			}
			ownerKeyFile := cli.Plain(cli.Below(o.dir, o.project.Owner))
			if len(list.Projects) == 0 {
				fmt.Fprintf(s.Err, "no projects of this owner at %s\n", cli.Plain(redact.URL(o.project.Host)))
			}
			fmt.Fprintf(s.Err, "projects owned by keys other than %s are not listed: use --dir with one of their projects\n", ownerKeyFile)
			if list.Unread > 0 {
				fmt.Fprintf(s.Err, "the runtime is still loading %d projects, which may include yours; try again later\n", list.Unread)
			}
		})
	})
}

func fnDeleteCommand(s *cli.Streams) *cobra.Command {
	var copyName string
	cmd := ownerCommand(s, &cobra.Command{
		Use: "delete PROJECT", Short: "Delete a project with all its data",
		Long: `Permanently deletes one of your projects from the function host, with all its data. Local files are kept. After
'claviger fn move', use the command that it printed: its --copy flag ensures that only the old copy is deleted, wherever
the address leads.`,
		Example: "  claviger fn delete passwords --dir passwords --sim tour/world.json",
		Args:    cobra.ExactArgs(1),
	}, func(ctx context.Context, o *ownerSession, args []string) error {
		var d client.Deleted
		err := o.withTimeout(ctx, func(ctx context.Context) (err error) {
			d, err = o.deleteProject(ctx, args[0], copyName)
			return err
		})
		if errors.Is(err, client.ErrProjectNotFound) {
			err = fmt.Errorf("%w\n'claviger fn list%s' shows the projects there", err, o.repeatFlags())
		}
		if _, hasOutcome := errors.AsType[outcomeError](err); hasOutcome {
			return err
		}
		if err != nil {
			return withOutcome(err, err) // err is both the error to report and the source of the outcome
		}
		out := struct {
			Project string         `json:"project"`
			Outcome client.Outcome `json:"outcome"`
			client.Deleted
		}{args[0], client.OutcomeHappened, d}
		return s.Print(out, func(w io.Writer) {
			fmt.Fprintf(w, "deleted %s\n", cli.Plain(args[0]))
			if d.Kept {
				fmt.Fprintln(w, "the project's code is immutable: its name stays taken, for that code alone")
			}
		})
	})
	cmd.Flags().StringVar(&copyName, "copy", "", "delete only the copy of this `name`, which 'claviger fn move' prints")
	cmd.Flags().String(runtimeFlag, "", "`policy` of the host's runtime: TEAM/NAME, or a constraint; default taken from "+projectFile)
	return cmd
}

// deleteProject deletes the named copy of a project, or the copy that the host has if copyName is empty.
//
// After a migration, the old host's address may lead to the new host. So if --host differs from the host in project.yaml,
// and the user names no copy, deleteProject refuses to delete a copy that a migration has put in service: one that has
// arrived at this host, or one that was thawed when its migration was aborted.
func (o *ownerSession) deleteProject(ctx context.Context, project, copyName string) (client.Deleted, error) {
	c := ownerClient(o.client)
	if copyName == "" && o.project.Host != o.project.hostInFile {
		found, err := c.Copy(ctx, o.key, project)
		if found.Role == client.RoleArrived || found.Role == client.RoleThawed {
			err = fmt.Errorf(
				"--host leads to the active copy after a migration, with sequence %d. It is not the copy that a migration has left behind. %s\n"+
					"Check where that address leads. If you do mean this copy, add --copy %s", found.Sequence, nothingChanged, shellWord(found.Name))
		}
		copyName = found.Name
		if err != nil {
			return client.Deleted{}, outcomeError{err, client.OutcomeNotHappened}
		}
	}
	if copyName == "" {
		return c.Delete(ctx, o.key, project)
	}
	return c.DeleteCopy(ctx, o.key, project, copyName)
}

func fnLogsCommand(s *cli.Streams) *cobra.Command {
	var after uint64
	var follow bool
	cmd := ownerCommand(s, &cobra.Command{
		Use: "logs", Short: "Print the logs that are visible to the project's owner",
		Long: `Prints the log, duration and errors of scheduled calls. With 'logs: owner' in ` + projectFile + `, it also includes calls whose callers
have consented. The runtime keeps the last thousand calls, up to 1 MiB.`,
		Example: "  claviger fn logs --dir passwords --sim tour/world.json --follow",
		Args:    noArguments,
	}, func(ctx context.Context, o *ownerSession, _ []string) error {
		for {
			var entries []client.LogEntry
			err := o.withTimeout(ctx, func(ctx context.Context) (err error) {
				entries, err = o.client.OwnerLog(ctx, o.key, o.project.Project, after)
				return err
			})
			if errors.Is(err, client.ErrProjectNotFound) {
				return o.withAdvice(s, err)
			}
			if follow && ctx.Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			if len(entries) > 0 || !follow {
				if err := printEntries(s, o, entries); err != nil {
					return err
				}
			}
			if !follow {
				return nil
			}
			if n := len(entries); n > 0 {
				after = entries[n-1].Number
			}
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(pollInterval):
			}
		}
	})
	cmd.Flags().Uint64Var(&after, "after", 0, "start after the entry with this `number`")
	cmd.Flags().BoolVar(&follow, "follow", false, "keep printing new entries until interrupted")
	return cmd
}

func printEntries(s *cli.Streams, o *ownerSession, entries []client.LogEntry) error {
	traces := map[string]*bundle.Trace{}
	for _, e := range entries {
		if _, known := traces[e.CodeHash]; !known {
			code, _ := client.ParseCodeHash(e.CodeHash)
			traces[e.CodeHash] = o.findSourceMap(s, code)
		}
	}
	out := struct {
		Entries []client.LogEntry `json:"entries"`
	}{entries}
	if len(entries) == 0 {
		fmt.Fprintln(s.Err, o.explainEmptyLog(s))
	}
	return s.Print(out, func(w io.Writer) {
		for i := range entries {
			printEntry(w, &entries[i], traces[entries[i].CodeHash])
		}
	})
}

// explainEmptyLog returns a message that says why the owner's log is empty. The runtime records calls only if the
// deployed settings ask for that.
func (o *ownerSession) explainEmptyLog(s *cli.Streams) string {
	deployment, err := loadDeployment(s, filepath.Join(o.dir, deploymentFile))
	switch {
	case o.project.Logs != client.LogsOwner && len(o.project.Schedules) == 0:
		return fmt.Sprintf(
			"no entries, because the project keeps none for its owner: write 'logs: owner' into %s and deploy it to record later calls whose callers consent",
			projectFile)
	case o.project.Logs == client.LogsOwner && err == nil && deployment.Logs != client.LogsOwner:
		return fmt.Sprintf("no entries: 'logs: owner' in %s takes effect when you deploy the project", projectFile)
	}
	return fmt.Sprintf("no entries yet: they come from scheduled calls and, with 'logs: owner' in %s, from calls whose callers consent", projectFile)
}

func printEntry(w io.Writer, e *client.LogEntry, trace *bundle.Trace) {
	trigger := cmp.Or(e.Schedule, e.Caller)
	if trigger != "" {
		trigger = " (" + trigger + ")"
	}
	status := "ok"
	if e.Code != "" {
		callErr := &client.CallError{Code: e.Code, Name: e.Name, Message: e.Message, Stack: e.Stack}
		status = callErr.Error()
		if location := trace.Place(e.Stack); location != "" {
			status += " (" + location + ")"
		}
		status = strings.TrimPrefix(status, "functions: ")
	}
	fmt.Fprintf(w, "%d %s %s%s %d ms: %s\n",
		e.Number, e.Time.Format(time.DateTime), cli.OneLine(e.Function), cli.OneLine(trigger), e.Milliseconds, cli.OneLine(status))

	var lines strings.Builder
	printLogs(&lines, tracedLogs(trace, e.Logs), e.Truncated)
	for line := range strings.Lines(lines.String()) {
		fmt.Fprint(w, "  ", line)
	}
}
