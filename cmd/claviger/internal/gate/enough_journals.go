package gate

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Journals is what a command has read of people's journals, by the fingerprint of their keys.
type Journals struct {
	Entries map[string][]journal.Entry
	Vouched map[string]bool // an earlier signer's command has counted that journal, and has passed its statements on
}

// Coverage says whose journals count towards a repair. A statement needs t of n approvers, so the journals of any n-t+1
// approvers together contain every statement. That must hold for each document that may have been in force in a lost period.
// A writer signs secrets alone, so no other journal can replace a writer's.
type Coverage struct {
	Approvers, Writers []*Witness
	SeesEverything     bool // even without the waived journals
	Lacking            int  // how many more journals must be read or waived
	Needed, Of         int  // n-t+1 and n, of a document that lacks the most
}

// Witness is a key that may have signed lost statements.
type Witness struct {
	Key    govern.Key
	Name   string // the key's comment, or its fingerprint if the comment does not identify it
	Read   bool
	Waiver api.ID // a signer does without this journal by skipping that id, which holds for one policy and one loss
}

// Coverage measures the journals against the policy's lost periods.
func (f *Facts) Coverage() *Coverage {
	cover := &Coverage{SeesEverything: true}
	periods := f.History.LostPeriods(f.ConfirmedEpoch, f.Answers)
	var all []*Witness
	witnessOf := func(text string, end uint64) *Witness {
		key, _ := govern.ParseKey(text) // the statement that has it was verified
		at := slices.IndexFunc(all, func(w *Witness) bool { return bytes.Equal(w.Key.Wire, key.Wire) })
		if at < 0 {
			at = len(all)
			waiver := fmt.Append(nil, "journal ", f.History.Policy.ID, periods[len(periods)-1].End, key.Fingerprint())
			all = append(all, &Witness{Key: key, Read: true, Waiver: govern.Hash(waiver)})
		}
		entries := f.Journals.Entries[key.Fingerprint()]
		all[at].Read = all[at].Read && (f.Journals.Vouched[key.Fingerprint()] || f.History.MayCover(key, entries, end))
		return all[at]
	}

	var groups [][]*Witness
	var thresholds []int
	for _, period := range periods {
		for _, d := range period.Documents {
			var group []*Witness
			for _, text := range d.Approvers.Keys {
				group = append(group, witnessOf(text, period.End))
			}
			cover.Approvers = addWitnesses(cover.Approvers, group...)
			groups = append(groups, group)
			thresholds = append(thresholds, int(d.Approvers.Threshold))
			for _, text := range d.Writers {
				cover.Writers = addWitnesses(cover.Writers, witnessOf(text, period.End))
			}
		}
	}
	nameWitnesses(all)
	for i, group := range groups {
		cover.require(group, thresholds[i], f.Answers.Skip)
	}
	return cover
}

func addWitnesses(list []*Witness, more ...*Witness) []*Witness {
	for _, w := range more {
		if !slices.Contains(list, w) {
			list = append(list, w)
		}
	}
	return list
}

func nameWitnesses(all []*Witness) {
	comments := map[string]int{}
	for _, w := range all {
		comments[w.Key.Comment]++
	}
	for _, w := range all {
		w.Name = w.Key.Comment
		if w.Name == "" || comments[w.Name] > 1 {
			w.Name = w.Key.Fingerprint()
		}
	}
}

// require adds the demand of one document.
func (cover *Coverage) require(approvers []*Witness, threshold int, skipped map[api.ID]bool) {
	needed := len(approvers) - threshold + 1
	read, waived := 0, 0
	for _, w := range approvers {
		if w.Read {
			read++
		} else if skipped[w.Waiver] {
			waived++
		}
	}
	cover.SeesEverything = cover.SeesEverything && read >= needed
	if lacking := needed - read - waived; lacking > cover.Lacking {
		cover.Lacking = lacking
		cover.Needed = needed
		cover.Of = len(approvers)
	}
}

// Unread returns the names of the witnesses whose journals do not count. The list is not nil.
func Unread(witnesses []*Witness) []string {
	names := []string{}
	for _, w := range witnesses {
		if !w.Read {
			names = append(names, w.Name)
		}
	}
	return names
}
