package admin

import (
	"reflect"
	"slices"

	"github.com/claviger/claviger/kds/govern"
)

// removals is what a change takes away from a policy's document.
type removals struct {
	builds    []govern.Alternative // includes the entries that the change edits, because raising min_svn revokes builds too
	approvers []string
	writers   []string
}

// removalsOf returns what old has and proposed lacks.
func removalsOf(old, proposed *govern.Document) removals {
	return removals{
		builds:    entriesNotIn(old.Allow, proposed.Allow),
		approvers: keysNotIn(old.Approvers.Keys, proposed.Approvers.Keys),
		writers:   keysNotIn(old.Writers, proposed.Writers),
	}
}

// applyTo makes the removals in d. It does not write to d's lists, which another document may share.
func (r removals) applyTo(d *govern.Document) {
	d.Allow = entriesNotIn(d.Allow, r.builds)
	d.Approvers.Keys = keysNotIn(d.Approvers.Keys, r.approvers)
	d.Writers = keysNotIn(d.Writers, r.writers)
}

// lacksRemoval reports whether the document next keeps a build, approver or writer that the change from old to waiting removes.
func lacksRemoval(old, waiting, next *govern.Document) bool {
	removed := removalsOf(old, waiting)
	// An entry also survives in an edited form, such as with other requirements on the platform.
	onlyInNext := &govern.Document{Allow: entriesNotIn(next.Allow, waiting.Allow)}
	keepsBuild := func(entry govern.Alternative) bool {
		return hasEntry(next.Allow, entry) || listsBuild(onlyInNext, entry)
	}
	keepsApprover := func(key string) bool { return hasKey(next.Approvers.Keys, key) }
	keepsWriter := func(key string) bool { return hasKey(next.Writers, key) }
	return slices.ContainsFunc(removed.builds, keepsBuild) ||
		slices.ContainsFunc(removed.approvers, keepsApprover) ||
		slices.ContainsFunc(removed.writers, keepsWriter)
}

// warnOfRemovedSigners returns a warning for each removed approver or writer whom the proposed document lists again, as an
// outdated copy of the policy's file does. Like warnOfRevokedBuilds, it sees only the history that the cluster still stores.
func warnOfRemovedSigners(history []govern.Event, proposed *govern.Document) (says []string) {
	var formerApprovers, formerWriters []string
	for _, event := range history {
		if event.Document != nil {
			formerApprovers = append(formerApprovers, event.Document.Approvers.Keys...)
			formerWriters = append(formerWriters, event.Document.Writers...)
		}
	}
	current := govern.InForce(history)
	for _, key := range keysNotIn(proposed.Approvers.Keys, current.Approvers.Keys) {
		if hasKey(formerApprovers, key) {
			says = append(says, "WARNING: this makes a REMOVED approver an approver again: "+key)
		}
	}
	for _, key := range keysNotIn(proposed.Writers, current.Writers) {
		if hasKey(formerWriters, key) {
			says = append(says, "WARNING: this makes a REMOVED writer a writer again: "+key)
		}
	}
	return says
}

func hasEntry(list []govern.Alternative, entry govern.Alternative) bool {
	return slices.ContainsFunc(list, func(other govern.Alternative) bool { return reflect.DeepEqual(entry, other) })
}

func entriesNotIn(list, others []govern.Alternative) []govern.Alternative {
	return slices.DeleteFunc(slices.Clone(list), func(entry govern.Alternative) bool { return hasEntry(others, entry) })
}

// hasKey reports whether a list of public SSH keys has a key, with whatever comment.
func hasKey(list []string, text string) bool {
	key, err := govern.ParseKey(text)
	if err != nil {
		return slices.Contains(list, text)
	}
	_, found := (&govern.Approvers{Keys: list}).Find(key.Wire)
	return found
}

func keysNotIn(list, others []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(key string) bool { return hasKey(others, key) })
}
