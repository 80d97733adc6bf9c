package fn

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
)

// moveRecord is the progress of a migration that uses the script (mover.js). The script stores it at the old host, so that a
// later run of the command can resume.
//
// The script runs in three roles. At the old host, the keeper stores this record, and then the sender exports the data. At
// the new host, the receiver imports it.
type moveRecord struct {
	ID       string `json:"id"`
	Host     string `json:"host"`            // the URL of the new host
	Sequence uint64 `json:"sequence"`        // the sequence number under which the receiver is deployed
	Last     string `json:"last,omitempty"`  // the last key that the new host has stored
	Size     int    `json:"size,omitempty"`  // the size of that key's value in bytes
	Ended    bool   `json:"ended,omitempty"` // all entries have been copied
}

// These errors refuse a migration that uses the script. Those that contain %s are format strings.
const (
	errKeyVersions moveRefusal = "the code uses getProjectKeyAt, and a host of an earlier software release cannot migrate those keys. " + nothingChanged +
		"\nUpdate both function hosts, and migrate again"
	errSameStore moveRefusal = "--from and " + newHost + " lead to the same data, so there is nothing to migrate\n" +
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
	errHiddenEntries moveRefusal = "an earlier migration has hidden entries at the --from host, and cannot continue\n" +
		"All data is untouched, but nobody can call the project there now. " +
		"If another host has the project, name it with --from.\nOtherwise " + moveAgain +
		". That keeps what was written since, and shows all hidden entries again.\n" +
		"If the project has left that host once and returned, entries that it has deleted since are among them"
	errMovedElsewhere moveRefusal = "a migration from the --from host has begun, and " + newHost +
		" is not expecting it\nThis command has changed nothing. The migration went to %s\n" +
		"If that is the right host, a deployment, a deletion or a rotation there has aborted the migration: " + moveAgain
	errEnded moveRefusal = "the project has left the --from host. This command has changed nothing\n" +
		"It went to %s: deploy there, or specify that host with --from.\nIf that host has lost the data, " + moveAgain
	errEntriesLost moveRefusal = newHost + " has lost entries that had arrived. The --from host has them all:\n" + moveAgain
)

// obstacleErrors maps the obstacles that the script can report to their errors.
var obstacleErrors = map[string]moveRefusal{
	"occupied":  errOccupied,
	"leaving":   errLeaving,
	"abandoned": errAbandoned,
	"hidden":    errHiddenEntries,
	"part":      errPartialCopy,
}

// checkObstacle calls a function of the script that returns the name of an obstacle to the migration, or "" if there is
// none. It converts that result to an error.
func (v *mover) checkObstacle(ctx context.Context, function string, args ...any) error {
	obstacle, err := callMover[string](ctx, v, function, args...)
	if err != nil || obstacle == "" {
		return err
	}
	return obstacleErrors[obstacle]
}

// beginOrResume resumes the migration that the old host has recorded, or else begins a new one. On success, the sender
// and the receiver of that migration are deployed.
func (m *scriptMigration) beginOrResume(ctx context.Context, s *cli.Streams) (err error) {
	m.sender, err = m.newMover(ctx, m.fromHost, m.deployment.Runtime, roleSender)
	if err != nil {
		return err
	}
	m.record, err = callMover[moveRecord](ctx, m.sender, "record")
	switch {
	case err == nil && m.record.ID != "":
		return m.resumeScript(ctx)
	case isProjectMissing(err):
		return errNoProject
	case err == nil, runsOtherCode(err): // no migration is recorded, or the host does not run the sender
		return m.beginScript(ctx, s)
	}
	return err
}

// beginScript begins a new migration. It replaces the project's code at the old host, which stops the project, only
// after the new host has passed all checks.
func (m *scriptMigration) beginScript(ctx context.Context, s *cli.Streams) error {
	source, settings, err := m.loadSourceQuietly(s)
	if err != nil {
		return notBegunError{err}
	}
	if namesKeyVersion.Match(source.code) {
		return errKeyVersions
	}
	// The new host derives code keys from the newest version of its runtime's key. So they change with another runtime,
	// and also if that key has been rotated.
	codeKeyChanges := m.deployment.Runtime != m.project.Runtime || m.sender.Target.KeyVersion > 1
	if codeKeyChanges && namesCodeKey.Match(source.code) {
		return errCodeKey
	}
	if err := m.sender.checkDataIsShared(ctx); err != nil {
		return notBegunError{err}
	}

	// Prepare the new host, and check that it can run the project.
	keeper, err := m.newMover(ctx, m.fromHost, m.deployment.Runtime, roleKeeper)
	if err != nil {
		return err
	}
	m.record = moveRecord{ID: rand.Text(), Host: redact.URL(m.project.Host)}
	if err := m.prepareReceiver(ctx, keeper); err != nil {
		return err
	}
	if _, err := m.receiver.tryDeploy(ctx, source.code, settings); err != nil {
		err = explainCallError(s, err, source.sourceMap())
		err = m.withAdvice(s, err)
		return notBegunError{m.withDevLimitAdvice(err, settings.Limits)}
	}
	if err := m.checkNoExtraSecrets(ctx); err != nil {
		return notBegunError{err}
	}

	// Stop the project at the old host. The keeper stores the record, and then the sender replaces the keeper.
	if _, err := keeper.install(ctx, neverAnew); err != nil {
		return err
	}
	if err := keeper.checkObstacle(ctx, "begin", m.record); err != nil {
		return err
	}
	_, err = m.sender.install(ctx, neverAnew)
	return err
}

// prepareReceiver installs the receiver at the new host. It fails if that host already has data of the project.
func (m *scriptMigration) prepareReceiver(ctx context.Context, keeper *mover) (err error) {
	oldHostSequence, err := keeper.tryDeploy(ctx, keeper.code, client.Settings{})
	if err != nil {
		return notBegunError{err}
	}
	m.receiver, err = m.newMover(ctx, m.project.Host, m.project.Runtime, roleReceiver+m.record.ID)
	if err != nil {
		return notBegunError{err}
	}
	// The keeper and the sender will use the next two sequence numbers, so the receiver gets the third.
	m.record.Sequence, err = m.receiver.install(ctx, oldHostSequence+3)
	if err != nil {
		return notBegunError{err}
	}
	if m.deployment.Runtime == m.project.Runtime {
		if err := m.checkSeparateStores(ctx); err != nil {
			return err
		}
	}
	return m.receiver.checkObstacle(ctx, "prepare")
}

// checkSeparateStores fails if both host URLs lead to the same data. That is the case if the receiver, which was just
// installed at the new host, also answers at the old one.
func (m *scriptMigration) checkSeparateStores(ctx context.Context) error {
	probe, err := m.newMover(ctx, m.fromHost, m.deployment.Runtime, roleReceiver+m.record.ID)
	if err != nil {
		return err
	}
	// Reuse the receiver's token and code hash. The probe's own would differ if the runtime's key was rotated in between.
	probe.token = m.receiver.token
	probe.Target.Code = m.receiver.Target.Code

	_, err = callMover[any](ctx, probe, "record")
	if err == nil {
		return errSameStore
	}
	if !runsOtherCode(err) {
		return err
	}
	return nil
}

// resumeScript checks that the recorded migration can continue. The new host must still run the receiver of this
// migration, and must have the last entry that it acknowledged.
func (m *scriptMigration) resumeScript(ctx context.Context) (err error) {
	m.receiver, err = m.newMover(ctx, m.project.Host, m.project.Runtime, roleReceiver+m.record.ID)
	if err != nil {
		return err
	}
	hasLastEntry, err := callMover[bool](ctx, m.receiver, "arrived", m.record.Last, m.record.Size)
	if err == nil && !hasLastEntry {
		return errEntriesLost
	}
	receiverGone := isProjectMissing(err) || runsOtherCode(err)
	if !receiverGone {
		return err // nil if the receiver has answered, so that the migration can continue
	}
	if !m.record.Ended {
		return moveRefusal(fmt.Sprintf(string(errMovedElsewhere), cli.Plain(m.record.Host)))
	}

	// All entries were copied, and the receiver is gone. If the very next deployment has replaced it, an earlier run of
	// this command has completed the migration.
	var list client.Projects
	err = m.receiver.runRequest(ctx, m.project.Host, func(ctx context.Context) (err error) {
		list, err = m.receiver.Projects(ctx, m.owner)
		return err
	})
	if err != nil {
		return err
	}
	followsReceiver := func(p client.ProjectInfo) bool {
		return p.Name == m.project.Project && p.Sequence == m.record.Sequence+1 && !p.Deleted
	}
	if m.record.Host == redact.URL(m.project.Host) && slices.ContainsFunc(list.Projects, followsReceiver) {
		return errAlreadyMigrated
	}
	return moveRefusal(fmt.Sprintf(string(errEnded), cli.Plain(m.record.Host)))
}
