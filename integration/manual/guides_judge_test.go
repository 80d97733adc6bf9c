package manual

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
)

// A guideReading is the result of reading an item: its data, and the key that the workload gets for that data. Either may be empty.
type guideReading struct{ data, key string }

// A guideOracle is the model against which TestGuidesLoseNothing checks the workloads; guides_test.go has the terms. It records each
// acknowledged write, and compares later readings with it. It runs no command, is independent of the guideReader, and reports at most one
// failure for each item.
type guideJudge struct {
	t     *testing.T
	items map[string]*judgedItem

	snapshotTaken bool
	newVersions   bool // the cluster has, or had, a key version that the snapshot lacks
	readings      int
}

// expectedItem is the oracle's state for one item.
type judgedItem struct {
	want, backup guideReading
	hasBackup    bool
	hasRecord    bool // it has a key record
	inSnapshot   bool // it was created before the cluster's snapshot
	mayBeRefused bool // a refusal with ambiguousVersion is correct for it
	failed       bool
}

// ambiguousVersion is part of the only permanent refusal that the oracle accepts, because it is a documented limit. It occurs if a restore
// has lost both the first use of a key name and the creation of a version, and the item has no key record. The cluster then cannot know
// which version the item uses. Only the owner of the data can find that out.
const ambiguousVersion = "a recovery may have lost the record"

// recordCreation records the first data and key of an item.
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

// recordBackupRestore expects the backup's content from now on. Losing the later writes is the intended effect.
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
	j.newVersions = true // each restore adds a root secret, and thus a key version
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

// checkTwoHosts checks that two function hosts give the same, expected reading of an item.
func (j *guideJudge) readAtTwoHosts(name string, first, second guideReading) {
	if first != second {
		j.fail(name, "TWO HOSTS DISAGREE: %s has the key %.12s… at one, and %.12s… at the other", first.key, second.key)
	}
	j.read(name, second)
}

// checkRefusal handles an item that is still unavailable after the reader has tried every remedy. That fails the test, unless the limit of
// ambiguousVersion applies to the item and troubleshooting.md documents it.
func (j *guideJudge) stayedClosed(name, message string) {
	isStated := strings.Contains(message, ambiguousVersion) && strings.Contains(repo.ReadFile(j.t, troubleshootingGuide), ambiguousVersion)
	if !isStated || !j.items[name].mayBeRefused {
		j.fail(name, "CLOSED: %s stays closed outside any stated limit, and the reader has no command left:\n%s", message)
	}
}

func (j *guideJudge) hasFailed(name string) bool {
	return j.items[name] != nil && j.items[name].failed
}

// reportFailure fails the test, once for each item. The item's name is the first argument of the format.
func (j *guideJudge) fail(name, format string, args ...any) {
	if !j.items[name].failed {
		j.t.Errorf(format, append([]any{name}, args...)...)
	}
	j.items[name].failed = true
}
