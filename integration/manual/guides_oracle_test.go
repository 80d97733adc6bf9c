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
type guideOracle struct {
	t     *testing.T
	items map[string]*expectedItem

	snapshotTaken bool
	newVersions   bool // the cluster has, or had, a key version that the snapshot lacks
	readings      int
}

// expectedItem is the oracle's state for one item.
type expectedItem struct {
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
func (o *guideOracle) recordCreation(name string, first guideReading, hasRecord bool) {
	o.items[name] = &expectedItem{want: first, hasRecord: hasRecord, inSnapshot: !o.snapshotTaken}
}

func (o *guideOracle) recordWrite(name, data string) {
	o.items[name].want.data = data
}

func (o *guideOracle) recordReencryption(name, key string) {
	o.items[name].want.key = key
}

func (o *guideOracle) recordRotation() { o.newVersions = o.snapshotTaken }

func (o *guideOracle) recordBackup() {
	for _, item := range o.items {
		item.backup = item.want
		item.hasBackup = true
	}
}

// recordBackupRestore expects the backup's content from now on. Losing the later writes is the intended effect.
func (o *guideOracle) recordBackupRestore(name string) {
	if item := o.items[name]; item.hasBackup {
		item.want = item.backup
	}
}

func (o *guideOracle) recordClusterRestore() {
	for _, item := range o.items {
		if !item.hasRecord && !item.inSnapshot && o.newVersions {
			item.mayBeRefused = true
		}
	}
	o.newVersions = true // each restore adds a root secret, and thus a key version
}

func (o *guideOracle) checkReading(name string, got guideReading) {
	o.readings++
	switch want := o.items[name].want; {
	case got.data != want.data:
		o.reportFailure(name, "%s reads %s, want its last acknowledged write %s", got.data, want.data)
	case got.key != want.key:
		o.reportFailure(name, "%s gets the key %.12s…, but its data needs %.12s…", got.key, want.key)
	}
}

// checkTwoHosts checks that two function hosts give the same, expected reading of an item.
func (o *guideOracle) checkTwoHosts(name string, first, second guideReading) {
	if first != second {
		o.reportFailure(name, "%s has the key %.12s… on one host and %.12s… on the other, want the same", first.key, second.key)
	}
	o.checkReading(name, second)
}

// checkRefusal handles an item that is still unavailable after the reader has tried every remedy. That fails the test, unless the limit of
// ambiguousVersion applies to the item and troubleshooting.md documents it.
func (o *guideOracle) checkRefusal(name, message string) {
	isStated := strings.Contains(message, ambiguousVersion) && strings.Contains(repo.ReadFile(o.t, troubleshootingGuide), ambiguousVersion)
	if !isStated || !o.items[name].mayBeRefused {
		o.reportFailure(name, "%s stays unavailable for no documented reason, and the reader has no remedy left:\n%s", message)
	}
}

func (o *guideOracle) hasFailed(name string) bool {
	return o.items[name] != nil && o.items[name].failed
}

// reportFailure fails the test, once for each item. The item's name is the first argument of the format.
func (o *guideOracle) reportFailure(name, format string, args ...any) {
	if !o.items[name].failed {
		o.t.Errorf(format, append([]any{name}, args...)...)
	}
	o.items[name].failed = true
}
