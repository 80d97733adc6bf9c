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

// pageBytes is the amount of data that one call of the script transfers. Encoded in Base64, it fits the limits that
// every host allows for arguments and results. It is a multiple of three, so that only the last part of a value has
// Base64 padding.
const pageBytes = 600_000

func fnMoveCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var from string
	var back bool
	cmd := &cobra.Command{
		Use: "move", Short: "Migrate a project and its data to another function host or runtime",
		Long: `Migrates a project that has 'data: project' to the runtime and host in ` + projectFile +
			`, and deploys it there. ` + deploymentFile + ` names the current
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
			m, err := newMigration(s, &f, from, back)
			if err != nil {
				return err
			}
			if back {
				return m.abort(cmd.Context(), s)
			}
			return withResumeAdvice(m.migrateAndDeploy(cmd.Context(), s))
		},
	}
	f.registerFlags(s, cmd)
	cmd.Flags().StringVar(&from, "from", "", "`URL` of the function host that has the project now")
	cmd.Flags().BoolVar(&back, "back", false, "abort the migration, and make the data usable on the old host again")
	return cmd
}

// migration is one run of 'claviger fn move', which transfers a project from an old function host to a new one.
//
// Normally the two runtimes export and import the data themselves (move_by_runtime.go). If a host is too old for that, the
// command falls back to a script, which it deploys to both hosts in place of the project's code (see mover).
type migration struct {
	*fnFlags
	project    *fnProject    // project.yaml, which names the new host and runtime
	deployment *fnDeployment // deployment.json, which names the old runtime
	fromHost   string        // the URL of the old host
	owner      ed25519.PrivateKey

	// These fields are used only with the script.
	record           moveRecord
	sender, receiver *mover // the script at the old host and at the new host
}

// newMigration reads the project's files and the owner's key, and checks that the project can be migrated.
func newMigration(s *cli.Streams, f *fnFlags, from string, back bool) (*migration, error) {
	if from == "" {
		return nil, cli.Usagef("--from is missing: specify the function host that has the project now")
	}
	if err := checkHostURL("--from", from); err != nil {
		return nil, err
	}

	project, err := f.loadProject()
	if err != nil {
		return nil, err
	}
	name := filepath.Join(f.dir, deploymentFile)
	deployment, err := loadDeployment(s, name)
	if err != nil {
		return nil, err
	}
	sameDestination := deployment.Runtime == project.Runtime && from == project.Host
	switch {
	case deployment.Project != project.Project:
		return nil, cli.Usagef("%s belongs to project %s, but %s says %s", name, deployment.Project, projectFile, project.Project)
	case sameDestination && !back:
		return nil, cli.Usagef("%s still names the project's current runtime and host: change it to the destination", projectFile)
	case deployment.Data != "" && deployment.Data != client.DataProject:
		return nil, fmt.Errorf("the data of %s is bound to its code, so only its own functions can export it", deployment.Project)
	}

	m := &migration{fnFlags: f, project: project, deployment: deployment, fromHost: from}
	m.owner, err = ReadOwner(s, cli.Below(f.dir, project.Owner))
	return m, err
}

// migrateAndDeploy transfers the project's data to the new host, and then deploys the project there.
func (m *migration) migrateAndDeploy(ctx context.Context, s *cli.Streams) error {
	err := m.migrateByRuntime(ctx, s)
	if errors.Is(err, errNeedsScript) {
		err = m.migrateByScript(ctx, s)
	}
	if err != nil {
		return err
	}
	return m.withTimeout(ctx, func(ctx context.Context) error {
		return fnDeploy(ctx, s, m.fnFlags, 0, false)
	})
}

// abort implements --back. It makes the project's data usable on the old host again.
func (m *migration) abort(ctx context.Context, s *cli.Streams) error {
	err := m.abortByRuntime(ctx, s)
	if errors.Is(err, errNeedsScript) {
		return m.abortByScript(ctx, s)
	}
	return err
}

// withResumeAdvice appends to the error of an interrupted migration how to resume or abort it. It leaves alone the two
// kinds of error that carry their own advice.
func withResumeAdvice(err error) error {
	_, refused := errors.AsType[moveRefusal](err)
	_, notBegun := errors.AsType[notBegunError](err)
	if err == nil || refused || notBegun {
		return err
	}
	return fmt.Errorf("%w\nNothing is lost: repeat the command to continue, or with --back to leave the project where it was", err)
}

// withTimeout runs one step of the migration under the command's request timeout.
func (m *migration) withTimeout(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel, err := m.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	return step(ctx)
}

// connect returns a client for the project at the given host and runtime.
func (m *migration) connect(ctx context.Context, host, runtime string) (c *client.Client, err error) {
	id, err := client.ProjectIDOf(m.owner.Public().(ed25519.PublicKey), m.project.Project)
	if err != nil {
		return nil, err
	}
	err = m.withTimeout(ctx, func(ctx context.Context) (err error) {
		c, err = m.newClient(ctx, host, client.Target{Runtime: runtime, Project: id})
		if err != nil {
			return fmt.Errorf("%s: %w", redact.URL(host), err)
		}
		return nil
	})
	return c, err
}

// loadSourceQuietly returns the project's code and settings without printing warnings. The deployment at the end of the
// migration prints them.
func (m *migration) loadSourceQuietly(s *cli.Streams) (*fnCode, client.Settings, error) {
	quiet := *s
	quiet.Err = io.Discard
	_, source, settings, err := m.loadSource(&quiet)
	return source, settings, err
}

// pageEntry is one stored key and value, as the script exports it. Its JSON form is the array [key, value, size].
type pageEntry struct {
	key   string
	value string // in Base64; only the first pageBytes of a larger value
	size  int    // the length of the whole value in bytes
}

// UnmarshalJSON implements json.Unmarshaler.
func (e *pageEntry) UnmarshalJSON(raw []byte) error {
	return json.Unmarshal(raw, &[]any{&e.key, &e.value, &e.size})
}

// migrateByScript copies the project's key, history, secrets and entries to the new host with the script, and prints
// the result.
func (m *migration) migrateByScript(ctx context.Context, s *cli.Streams) error {
	total, err := m.copyProject(ctx, s)
	result := fmt.Sprintf("migrated %d entries", total)
	if errors.Is(err, errAlreadyMigrated) {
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

// copyProject runs the steps of the migration, and returns the number of entries that it has copied. Each step is safe
// to repeat if the command is interrupted and run again.
func (m *migration) copyProject(ctx context.Context, s *cli.Streams) (total int, err error) {
	if err := m.beginOrResume(ctx, s); err != nil {
		return 0, err
	}
	if err := m.copyKeyAndHistory(ctx); err != nil {
		return 0, err
	}
	if err := m.copySecrets(ctx); err != nil {
		return 0, err
	}
	return m.copyEntries(ctx)
}

// copyKeyAndHistory gives the new host the project key, with which functions may have encrypted their data, and the
// data's history.
func (m *migration) copyKeyAndHistory(ctx context.Context) error {
	key, err := callMover[[]byte](ctx, m.sender, "key")
	if err != nil {
		return err
	}
	err = m.receiver.runRequest(ctx, m.project.Host, func(ctx context.Context) error {
		return m.receiver.Adopt(ctx, m.owner, m.project.Project, key)
	})
	if err != nil {
		return err
	}
	return m.withTimeout(ctx, m.copyHistory)
}

// copyEntries copies all remaining entries page by page, and returns their number. Each request for a page also
// acknowledges the keys of the previous one. The sender hides acknowledged entries under a prefix, so that a later run
// continues with the rest.
func (m *migration) copyEntries(ctx context.Context) (total int, err error) {
	arrived := []string{}
	for {
		page, err := callMover[[]pageEntry](ctx, m.sender, "page", m.record.ID, arrived, pageBytes)
		if err != nil {
			return 0, err
		}
		if len(page) == 0 {
			break
		}
		if err := m.storePage(ctx, page); err != nil {
			return 0, err
		}
		arrived = arrived[:0]
		for _, e := range page {
			arrived = append(arrived, e.key)
		}
		total += len(page)
	}

	// Record on both hosts that all entries have arrived.
	if _, err := callMover[any](ctx, m.receiver, "complete"); err != nil {
		return 0, err
	}
	_, err = callMover[any](ctx, m.sender, "end", m.record.ID)
	return total, err
}

// copyHistory copies the list of data states that callers may have seen. Without it, their rollback protection would
// reject the data on the new host as outdated. A runtime that is too old to track states has reported none to callers,
// so ErrOutdated is ignored.
func (m *migration) copyHistory(ctx context.Context) error {
	history, err := m.sender.History(ctx, m.owner, m.project.Project)
	if err != nil || len(history) == 0 {
		return ignoreOutdated(err)
	}
	return ignoreOutdated(m.receiver.Inherit(ctx, m.owner, m.project.Project, history))
}

// ignoreOutdated returns nil if err says that the runtime is too old for a request, and err otherwise.
func ignoreOutdated(err error) error {
	if errors.Is(err, client.ErrOutdated) {
		return nil
	}
	return err
}

// storePage writes a page of entries to the new host. It then copies the rest of each value that is larger than pageBytes.
func (m *migration) storePage(ctx context.Context, page []pageEntry) error {
	entries := make([][3]any, len(page))
	for i, e := range page {
		entries[i] = [3]any{e.key, e.value, e.size}
	}
	if _, err := callMover[any](ctx, m.receiver, "store", entries); err != nil {
		return err
	}
	for _, e := range page {
		for offset := pageBytes; offset < e.size; offset += pageBytes {
			part, err := callMover[string](ctx, m.sender, "part", e.key, offset, pageBytes)
			if err != nil {
				return err
			}
			if _, err := callMover[any](ctx, m.receiver, "append", e.key, offset, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// abortByScript aborts a migration that uses the script. It restores the entries that the script has hidden at the old
// host.
func (m *migration) abortByScript(ctx context.Context, s *cli.Streams) error {
	keeper, err := m.newMover(ctx, m.fromHost, m.deployment.Runtime, roleKeeper)
	if err != nil {
		return err
	}

	// Probe the host with a call that changes nothing. The keeper does not have to be deployed yet.
	_, err = callMover[any](ctx, keeper, "record")
	if isProjectMissing(err) {
		return errNoProject
	}
	if err != nil && !runsOtherCode(err) {
		return err
	}
	if _, err := keeper.install(ctx, 0); err != nil {
		return err
	}

	type restoreResult struct {
		More bool   // hidden entries may remain
		Part bool   // this host is the destination of an incomplete migration, so nothing was restored
		Kept string // the key prefix of old values whose keys had been written again; empty if there are none
	}
	state := restoreResult{More: true}
	for state.More {
		state, err = callMover[restoreResult](ctx, keeper, "restore", pageBytes)
		if err != nil {
			return fmt.Errorf("%w\nNothing is lost: repeat the command", err)
		}
	}
	if state.Part {
		return errPartialCopy
	}

	result := m.newAbortResult()
	result.Kept = state.Kept
	// The script does not report whether the migration had completed, so the warning is unconditional.
	result.Warning = "if the migration had completed, the new host may have newer data, which this host lacks"
	return result.print(s)
}
