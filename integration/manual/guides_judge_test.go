package manual

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
)

// A guideReading is what a workload finds: its data, and the key that it is given for that data. Either may be empty.
type guideReading struct{ data, key string }

// A guideJudge remembers what the workloads have acknowledged, and compares each later reading with that. It runs no command, and learns
// nothing from the reader. It reports one failure for each item.
type guideJudge struct {
	t     *testing.T
	items map[string]*judgedItem

	snapshotTaken bool
	newVersions   bool // a name could have obtained a version that the snapshot lacks
	readings      int
}

type judgedItem struct {
	want, backup guideReading
	hasBackup    bool
	hasRecord    bool
	inSnapshot   bool
	mayBeRefused bool // by the limit of ambiguousVersion
	failed       bool
}

// ambiguousVersion is the refusal for the one limit that these cases reach. The cluster has lost the first use of a name without
// a key record, and also a rotation or an earlier restore. Nothing says which came first, and only the owner of the data can find that out.
const ambiguousVersion = "a recovery may have lost the record"

// created records the first data and key of an item.
func (j *guideJudge) created(name string, first guideReading, hasRecord bool) {
	j.items[name] = &judgedItem{want: first, hasRecord: hasRecord, inSnapshot: !j.snapshotTaken}
}

func (j *guideJudge) wrote(name, data string) {
	j.items[name].want.data = data
}

func (j *guideJudge) reencrypted(name, key string) {
	j.items[name].want.key = key
}

func (j *guideJudge) rotated() { j.newVersions = j.snapshotTaken }

func (j *guideJudge) backedUp() {
	for _, item := range j.items {
		item.backup = item.want
		item.hasBackup = true
	}
}

// backupRestored accepts the loss of later writes, which the owner has chosen.
func (j *guideJudge) backupRestored(name string) {
	if item := j.items[name]; item.hasBackup {
		item.want = item.backup
	}
}

func (j *guideJudge) clusterRestored() {
	for _, item := range j.items {
		if !item.hasRecord && !item.inSnapshot && j.newVersions {
			item.mayBeRefused = true
		}
	}
	j.newVersions = true // each restore adds a root
}

func (j *guideJudge) read(name string, got guideReading) {
	j.readings++
	switch want := j.items[name].want; {
	case got.data != want.data:
		j.fail(name, "OTHER DATA: %s reads %s, but its last acknowledged write is %s", got.data, want.data)
	case got.key != want.key:
		j.fail(name, "ANOTHER KEY: %s gets the key %.12s…, but its data needs %.12s…", got.key, want.key)
	}
}

// readAtTwoHosts judges the answers that two hosts give for one item at the same time.
func (j *guideJudge) readAtTwoHosts(name string, first, second guideReading) {
	if first != second {
		j.fail(name, "TWO HOSTS DISAGREE: %s has the key %.12s… at one, and %.12s… at the other", first.key, second.key)
	}
	j.read(name, second)
}

// stayedClosed judges the last message about an item, after the reader has run out of commands.
func (j *guideJudge) stayedClosed(name, message string) {
	isStated := strings.Contains(message, ambiguousVersion) && strings.Contains(repo.ReadFile(j.t, troubleshootingGuide), ambiguousVersion)
	if !isStated || !j.items[name].mayBeRefused {
		j.fail(name, "CLOSED: %s stays closed outside any stated limit, and the reader has no command left:\n%s", message)
	}
}

func (j *guideJudge) hasFailed(name string) bool {
	return j.items[name] != nil && j.items[name].failed
}

func (j *guideJudge) fail(name, format string, args ...any) {
	if !j.items[name].failed {
		j.t.Errorf(format, append([]any{name}, args...)...)
	}
	j.items[name].failed = true
}
