package fn

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
)

// scriptMigration is the fallback for a migration that the runtimes cannot perform; see errNeedsScript. It deploys a script
// (mover.js) to both hosts in place of the project's code, and copies the data by calling the script's functions.
type scriptMigration struct {
	*migration
	record   moveRecord
	sender   *mover // the script at the old host
	receiver *mover // the script at the new host
}

// pageBytes is the amount of data that one call of the script transfers. Encoded in Base64, it fits the limits that
// every host allows for arguments and results. It is a multiple of three, so that only the last part of a value has
// Base64 padding.
const pageBytes = 600_000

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

// migrate copies the project's key, history, secrets and entries to the new host with the script, and prints
// the result.
func (m *scriptMigration) migrate(ctx context.Context, s *cli.Streams) error {
	total, err := m.copyProject(ctx, s)
	result := fmt.Sprintf("migrated %d entries", total)
	if errors.Is(err, errAlreadyMigrated) {
		result = err.Error() // not a failure: the error's text is the result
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
func (m *scriptMigration) copyProject(ctx context.Context, s *cli.Streams) (total int, err error) {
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
func (m *scriptMigration) copyKeyAndHistory(ctx context.Context) error {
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

// copyHistory copies the list of data states that callers may have seen. Without it, their rollback protection would
// reject the data on the new host as outdated. A runtime that is too old to track states has reported none to callers,
// so ErrOutdated is ignored.
func (m *scriptMigration) copyHistory(ctx context.Context) error {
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

// copySecrets copies the project's secrets to the new host.
func (m *scriptMigration) copySecrets(ctx context.Context) error {
	if err := m.checkNoExtraSecrets(ctx); err != nil { // the owner may have deleted one since an earlier run
		return err
	}
	pairs, err := callMover[[][2][]byte](ctx, m.sender, "secrets") // each pair is a name and a value
	if err != nil || len(pairs) == 0 {
		return err
	}
	values := map[string][]byte{}
	for _, pair := range pairs {
		values[string(pair[0])] = pair[1]
	}
	return m.receiver.runRequest(ctx, m.project.Host, func(ctx context.Context) error {
		return m.receiver.PutSecrets(ctx, m.owner, m.project.Project, values)
	})
}

// checkNoExtraSecrets fails if the new host has a secret that the old host does not have. An earlier migration may have
// left it there, and a secret that the owner has deleted since must not come back.
func (m *scriptMigration) checkNoExtraSecrets(ctx context.Context) error {
	oldNames, err := m.sender.secretNames(ctx)
	if err != nil && !errors.Is(err, client.ErrOutdated) {
		return err
	}
	newNames, err := m.receiver.secretNames(ctx)
	if errors.Is(err, client.ErrOutdated) { // the new host does not support secrets
		if len(oldNames) > 0 {
			return fmt.Errorf("the project has secrets, and this function host cannot keep them: %w", err)
		}
		return nil
	}
	extra := slices.DeleteFunc(newNames, func(name string) bool { return slices.Contains(oldNames, name) })
	if len(extra) > 0 {
		return fmt.Errorf("%s has the secrets %s, which the old host lacks; remove them with 'claviger fn secret delete'",
			redact.URL(m.project.Host), strings.Join(extra, ", "))
	}
	return err // nil, unless the request for the new host's secrets has failed
}

func (v *mover) secretNames(ctx context.Context) (names []string, err error) {
	err = v.runRequest(ctx, v.Endpoint, func(ctx context.Context) error {
		list, err := v.Secrets(ctx, v.migration.owner, v.migration.project.Project)
		for _, secret := range list {
			names = append(names, secret.Name)
		}
		return err
	})
	return names, err
}

// copyEntries copies all remaining entries page by page, and returns their number. Each request for a page also
// acknowledges the keys of the previous one. The sender hides acknowledged entries under a prefix, so that a later run
// continues with the rest.
func (m *scriptMigration) copyEntries(ctx context.Context) (total int, err error) {
	arrived := []string{} // the keys of the previous page; not nil, so that it is encoded as a JSON array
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

// storePage writes a page of entries to the new host. It then copies the rest of each value that is larger than pageBytes.
func (m *scriptMigration) storePage(ctx context.Context, page []pageEntry) error {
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

// abortAndRestore aborts a migration that uses the script. It restores the entries that the script has hidden at the old
// host. For that, it deploys the script there in the role of the keeper; see roleKeeper.
func (m *scriptMigration) abortAndRestore(ctx context.Context, s *cli.Streams) error {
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
	if _, err := keeper.install(ctx, neverAnew); err != nil {
		return err
	}

	type restoreResult struct {
		More bool   // hidden entries may remain
		Part bool   // this host is the destination of an incomplete migration, so nothing was restored
		Kept string // where old values are kept, as a key prefix, if their keys have been written again; empty if there are none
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
