package fn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
)

// moveRecord is what the old host keeps about a move.
type moveRecord struct {
	ID       string `json:"id"`
	Host     string `json:"host"`           // the new one
	Sequence uint64 `json:"sequence"`       // of the receiver
	Last     string `json:"last,omitempty"` // the last key that has arrived
	Size     int    `json:"size,omitempty"` // of its value
	Ended    bool   `json:"ended,omitempty"`
}

// moveRefusal says why a move cannot go on, and what helps. The same command again would not.
type moveRefusal string

func (r moveRefusal) Error() string { return string(r) }

const (
	newHost   = "the host of " + projectFile
	moveAgain = "run the command with --back, and migrate again"

	errNotThere moveRefusal = "the --from host does not have the project. This command has changed nothing"
	errOneSite  moveRefusal = "--from and " + newHost + " lead to the same data, so there is nothing to migrate\n" +
		"The data is untouched, but nobody can call the project now: run 'claviger fn deploy'"
	errOccupied moveRefusal = "the project has data at " + newHost + ", from an earlier migration or deployment\n" +
		"All data is untouched. But nobody can call the project at that host, until you deploy there again.\n" +
		"If the project was last in use there, that data is the newest: deploy there, and delete nothing.\n" +
		"If you need none of its data, run 'claviger fn delete' for that host, and migrate again"
	errLeaving moveRefusal = "a migration away from " + newHost + " did not complete, so that host may have the only complete copy\n" +
		"All data is untouched. Specify that host with --from, and add --back"
	errAbandoned moveRefusal = newHost + " has only a part of an earlier migration, which cannot continue\n" +
		"All data is untouched, but nobody can call the project there now.\n" +
		"Unless you have already aborted it, name the host that it came from with --from, and add --back.\n" +
		"If you need nothing that functions have written at " + newHost + " since, run 'claviger fn delete' for it, and migrate again"
	errHidden moveRefusal = "an earlier migration has hidden entries at the --from host, and cannot continue\n" +
		"All data is untouched, but nobody can call the project there now. " +
		"If another host has the project, name it with --from.\nOtherwise " + moveAgain + ". That keeps what was written since, and shows all hidden entries again.\n" +
		"If the project has left that host once and returned, entries that it has deleted since are among them"
	errPart moveRefusal = "the --from host has only a part of the project: a migration to it did not complete\n" +
		"All data is untouched, but nobody can call the project there now.\n" +
		"The host that this migration came from has all entries: specify it with --from, and add --back"
	errMovedElsewhere moveRefusal = "a migration from the --from host has begun, and " + newHost + " is not expecting it\nThis command has changed nothing. The migration went to %s\n" +
		"If that is the right host, a deployment, a deletion or a rotation there has aborted the migration: " + moveAgain
	errEnded moveRefusal = "the project has left the --from host. This command has changed nothing\n" +
		"It went to %s: deploy there, or specify that host with --from.\nIf that host has lost the data, " + moveAgain
	errLost moveRefusal = newHost + " has lost entries that had arrived. The --from host has them all:\n" + moveAgain
)

// errArrived says that an earlier run has done all, and perhaps not heard the last answer.
var errArrived = errors.New("an earlier run completed this migration, so no entries are copied now")

// check calls a function of the mover that names what is in the way of a move.
func (v *mover) check(ctx context.Context, function string, args ...any) error {
	obstacle, err := call[string](ctx, v, function, args...)
	if err != nil || obstacle == "" {
		return err
	}
	return map[string]moveRefusal{"occupied": errOccupied, "leaving": errLeaving, "abandoned": errAbandoned, "hidden": errHidden, "part": errPart}[obstacle]
}

// beginOrResume leaves a sender and a receiver of one move in force.
func (m *move) beginOrResume(ctx context.Context, s *cli.Streams) (err error) {
	if m.old, err = m.mover(ctx, m.from, m.before.Runtime, roleSender); err != nil {
		return err
	}
	switch m.record, err = call[moveRecord](ctx, m.old, "record"); {
	case err == nil && m.record.ID != "":
		return m.resume(ctx)
	case lacksProject(err):
		return errNotThere
	case err == nil, runsOtherCode(err):
		return m.begin(ctx, s)
	}
	return err
}

// begin stops the project only after the new host has passed all checks.
func (m *move) begin(ctx context.Context, s *cli.Streams) error {
	source, settings, err := m.quietSource(s)
	if err != nil {
		return notBegun{err}
	}
	if namesKeyVersion.Match(source.code) {
		return errKeyVersions
	}
	// A new store derives the key of a code from the newest version.
	if namesCodeKey.Match(source.code) && (m.before.Runtime != m.project.Runtime || m.old.Target.KeyVersion > 1) {
		return errCodeKey
	}
	if err := m.old.refuseOwnData(ctx); err != nil {
		return notBegun{err}
	}
	keeper, err := m.mover(ctx, m.from, m.before.Runtime, roleKeeper)
	if err != nil {
		return err
	}
	m.record = moveRecord{ID: rand.Text(), Host: redact.URL(m.project.Host)}
	if err := m.prepare(ctx, keeper); err != nil {
		return err
	}
	if _, err := m.new.try(ctx, source.code, settings); err != nil {
		return notBegun{m.allowance(m.advise(s, failedCall(s, err, source.trace())), settings.Limits)}
	}
	if err := m.refuseOtherSecrets(ctx); err != nil {
		return notBegun{err}
	}

	if _, err := keeper.install(ctx, 0); err != nil {
		return err
	}
	if err := keeper.check(ctx, "begin", m.record); err != nil {
		return err
	}
	_, err = m.old.install(ctx, 0)
	return err
}

// notBegun is an error that the old host has not noticed.
type notBegun struct{ error }

func (e notBegun) Error() string {
	return e.error.Error() + "\nThis command has changed nothing at the --from host"
}
func (e notBegun) Unwrap() error { return e.error }

// prepare installs the receiver, and refuses a new host that has data.
func (m *move) prepare(ctx context.Context, keeper *mover) (err error) {
	sequence, err := keeper.try(ctx, keeper.code, client.Settings{})
	if err != nil {
		return notBegun{err}
	}
	if m.new, err = m.mover(ctx, m.project.Host, m.project.Runtime, roleReceiver+m.record.ID); err != nil {
		return notBegun{err}
	}
	if m.record.Sequence, err = m.new.install(ctx, sequence+3); err != nil { // after those of keeper and sender
		return notBegun{err}
	}
	if m.before.Runtime == m.project.Runtime {
		twin, err := m.mover(ctx, m.from, m.before.Runtime, roleReceiver+m.record.ID)
		if err != nil {
			return err
		}
		twin.token, twin.Target.Code = m.new.token, m.new.Target.Code // a rotation may lie between the two
		if _, err := call[any](ctx, twin, "record"); err == nil {
			return errOneSite
		} else if !runsOtherCode(err) {
			return err
		}
	}
	return m.new.check(ctx, "prepare")
}

// resume goes on only with the receiver of this move.
func (m *move) resume(ctx context.Context) (err error) {
	if m.new, err = m.mover(ctx, m.project.Host, m.project.Runtime, roleReceiver+m.record.ID); err != nil {
		return err
	}
	switch whole, err := call[bool](ctx, m.new, "arrived", m.record.Last, m.record.Size); {
	case err == nil && !whole:
		return errLost
	case !lacksProject(err) && !runsOtherCode(err):
		return err
	case !m.record.Ended:
		return moveRefusal(fmt.Sprintf(string(errMovedElsewhere), cli.Plain(m.record.Host)))
	}
	var list client.Projects
	err = m.new.step(ctx, m.project.Host, func(ctx context.Context) (err error) {
		list, err = m.new.Projects(ctx, m.owner)
		return err
	})
	if err != nil {
		return err
	}
	followsReceiver := func(p client.ProjectInfo) bool {
		return p.Name == m.project.Project && p.Sequence == m.record.Sequence+1 && !p.Deleted
	}
	if m.record.Host == redact.URL(m.project.Host) && slices.ContainsFunc(list.Projects, followsReceiver) {
		return errArrived
	}
	return moveRefusal(fmt.Sprintf(string(errEnded), cli.Plain(m.record.Host)))
}
