package fn

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
)

// pageBytes is what one call moves. In Base64 it fits the results and arguments that every host allows.
const pageBytes = 600_000 // a multiple of three, so that only the end of a value has padding

func fnMoveCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var from string
	var back bool
	cmd := &cobra.Command{
		Use: "move", Short: "Migrate a project and its data to another function host or runtime",
		Long: `Migrates a project that has 'data: project' to the runtime and host in ` + projectFile + `, and deploys it there. ` + deploymentFile + ` names the current
runtime, and --from the current host. Entries, secrets and all versions of the project key are migrated. Within the same runtime, so are
asynchronous calls, their results, the owner's log and the keys of getCodeKey.

The data passes through this machine, encrypted in transit, and the project cannot be called meanwhile. An interruption loses nothing:
repeat the command to continue, or use --back to return to the old host. The old host keeps a frozen copy, and the command prints how to
remove it.

If either host runs an older version, a script temporarily replaces the project's code. It migrates only entries (without their dates),
secrets and the key of getProjectKey, and a deployment or rotation aborts it.`,
		Example: `  claviger fn move --dir passwords --from http://old.example.org:7401
  claviger fn move --dir passwords --from http://old.example.org:7401 --back`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := newMove(s, &f, from, back)
			if err != nil {
				return err
			}
			if back {
				if err = m.thaw(cmd.Context(), s); errors.Is(err, errNeedsScript) {
					err = m.back(cmd.Context(), s)
				}
				return err
			}
			if err = m.byRuntime(cmd.Context(), s); errors.Is(err, errNeedsScript) {
				err = m.run(cmd.Context(), s)
			}
			if err == nil {
				err = m.in(cmd.Context(), func(ctx context.Context) error { return fnDeploy(ctx, s, &f, 0, false) })
			}
			_, refused := errors.AsType[moveRefusal](err)
			if _, early := errors.AsType[notBegun](err); err == nil || refused || early {
				return err
			}
			return fmt.Errorf("%w\nNothing is lost: repeat the command to continue, or with --back to leave the project where it was", err)
		},
	}
	f.register(s, cmd)
	cmd.Flags().StringVar(&from, "from", "", "`URL` of the function host that has the project now")
	cmd.Flags().BoolVar(&back, "back", false, "abort the migration, and make the data usable on the old host again")
	return cmd
}

// move is a project between two runtimes.
type move struct {
	*fnFlags
	project  *fnProject
	before   *fnDeployment
	from     string
	owner    ed25519.PrivateKey
	record   moveRecord
	old, new *mover
}

func newMove(s *cli.Streams, f *fnFlags, from string, back bool) (*move, error) {
	if from == "" {
		return nil, cli.Usagef("--from is missing: specify the function host that has the project now")
	}
	if err := hostURL("--from", from); err != nil {
		return nil, err
	}
	m := &move{fnFlags: f, from: from}
	var err error
	if m.project, err = f.project(); err != nil {
		return nil, err
	}
	name := filepath.Join(f.dir, deploymentFile)
	if m.before, err = loadDeployment(s, name); err != nil {
		return nil, err
	}
	switch {
	case m.before.Project != m.project.Project:
		return nil, cli.Usagef("%s belongs to project %s, but %s says %s", name, m.before.Project, projectFile, m.project.Project)
	case m.before.Runtime == m.project.Runtime && from == m.project.Host && !back:
		return nil, cli.Usagef("%s still names the project's current runtime and host: change it to the destination", projectFile)
	case m.before.Data != "" && m.before.Data != client.DataProject:
		return nil, fmt.Errorf("the data of %s is bound to its code, so only its own functions can export it", m.before.Project)
	}
	m.owner, err = ReadOwner(s, cli.Below(f.dir, m.project.Owner))
	return m, err
}

// in gives one step its time.
func (m *move) in(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel, err := m.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	return step(ctx)
}

// connect returns a client of the project at one host.
func (m *move) connect(ctx context.Context, host, runtime string) (c *client.Client, err error) {
	id, err := client.ProjectIDOf(m.owner.Public().(ed25519.PublicKey), m.project.Project)
	if err != nil {
		return nil, err
	}
	err = m.in(ctx, func(ctx context.Context) (err error) {
		if c, err = m.client(ctx, host, client.Target{Runtime: runtime, Project: id}); err != nil {
			err = fmt.Errorf("%s: %w", redact.URL(host), err)
		}
		return err
	})
	return c, err
}

// quietSource leaves the warnings to the deployment after the move.
func (m *move) quietSource(s *cli.Streams) (*fnCode, client.Settings, error) {
	quiet := *s
	quiet.Err = io.Discard
	_, source, settings, err := m.source(&quiet)
	return source, settings, err
}

// moved is one entry on its way: its key, its value in Base64 or the beginning of it, and the value's size.
type moved struct {
	key, value string
	size       int
}

// UnmarshalJSON implements json.Unmarshaler.
func (e *moved) UnmarshalJSON(raw []byte) error {
	return json.Unmarshal(raw, &[]any{&e.key, &e.value, &e.size})
}

// run brings key, history, secrets and entries to the new host, by the script. A later run may repeat each step.
func (m *move) run(ctx context.Context, s *cli.Streams) error {
	total := 0
	err := m.beginOrResume(ctx, s)
	if err == nil {
		err = m.keyAndHistory(ctx)
	}
	if err == nil {
		err = m.secrets(ctx)
	}
	if err == nil {
		total, err = m.entries(ctx)
	}
	result := fmt.Sprintf("migrated %d entries", total)
	if errors.Is(err, errArrived) {
		result = err.Error()
	} else if err != nil {
		return err
	}
	if !s.JSON {
		fmt.Fprintln(s.Err, result)
		fmt.Fprintln(s.Err, "asynchronous calls, their results and the owner's log stay at the old host, because a host runs an older version")
	}
	return nil
}

func (m *move) keyAndHistory(ctx context.Context) error {
	key, err := call[[]byte](ctx, m.old, "key")
	if err != nil {
		return err
	}
	err = m.new.step(ctx, m.project.Host, func(ctx context.Context) error { return m.new.Adopt(ctx, m.owner, m.project.Project, key) })
	if err != nil {
		return err
	}
	return m.in(ctx, m.history)
}

// entries returns how many it has moved.
func (m *move) entries(ctx context.Context) (total int, err error) {
	arrived := []string{}
	for {
		page, err := call[[]moved](ctx, m.old, "page", m.record.ID, arrived, pageBytes)
		if err != nil {
			return 0, err
		}
		if len(page) == 0 {
			break
		}
		if err := m.store(ctx, page); err != nil {
			return 0, err
		}
		arrived = arrived[:0]
		for _, e := range page {
			arrived = append(arrived, e.key)
		}
		total += len(page)
	}
	if _, err := call[any](ctx, m.new, "complete"); err != nil {
		return 0, err
	}
	_, err = call[any](ctx, m.old, "end", m.record.ID)
	return total, err
}

// history takes along which states of the data callers may have seen, or they would take the new host's data for older. Runtimes
// that know no states have told nobody.
func (m *move) history(ctx context.Context) error {
	past, err := m.old.History(ctx, m.owner, m.project.Project)
	if err == nil && len(past) > 0 {
		err = m.new.Inherit(ctx, m.owner, m.project.Project, past)
	}
	if errors.Is(err, client.ErrOutdated) {
		return nil
	}
	return err
}

// store writes a page where it shall be.
func (m *move) store(ctx context.Context, page []moved) error {
	entries := make([][3]any, len(page))
	for i, e := range page {
		entries[i] = [3]any{e.key, e.value, e.size}
	}
	if _, err := call[any](ctx, m.new, "store", entries); err != nil {
		return err
	}
	for _, e := range page {
		for have := pageBytes; have < e.size; have += pageBytes {
			more, err := call[string](ctx, m.old, "part", e.key, have, pageBytes)
			if err != nil {
				return err
			}
			if _, err := call[any](ctx, m.new, "append", e.key, have, more); err != nil {
				return err
			}
		}
	}
	return nil
}

// back shows the entries again that a move has hidden at the old host.
func (m *move) back(ctx context.Context, s *cli.Streams) error {
	keeper, err := m.mover(ctx, m.from, m.before.Runtime, roleKeeper)
	if err != nil {
		return err
	}
	if _, err := call[any](ctx, keeper, "record"); lacksProject(err) {
		return errNotThere
	} else if err != nil && !runsOtherCode(err) {
		return err
	}
	if _, err := keeper.install(ctx, 0); err != nil {
		return err
	}
	type restored struct {
		More, Part bool
		Kept       string
	}
	state := restored{More: true}
	for state.More {
		if state, err = call[restored](ctx, keeper, "restore", pageBytes); err != nil {
			return fmt.Errorf("%w\nNothing is lost: repeat the command", err)
		}
	}
	if state.Part {
		return errPart
	}
	result := m.wentBack()
	result.Kept = state.Kept
	result.Warning = "if the migration had completed, the new host may have newer data, which this host lacks" // the script does not know
	return result.print(s)
}
