package plan

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// Step is a statement to sign.
type Step struct {
	govern.Statement
	ID     api.ID           // of the lost statement; zero if it repeats none
	Before *govern.Document // in force when it is carried out
	Note   string

	Text       []byte            // set by History.Link
	Signatures map[string][]byte // by the signer's key
}

// Task is something that people must do. A task with an ID prevents the confirmation until it is done or skipped.
type Task struct {
	ID      api.ID   `json:"id,omitzero"`
	Kind    string   `json:"kind"`
	Name    string   `json:"name,omitempty"`
	Code    string   `json:"code,omitempty"` // of the build that a handover needs
	Says    []string `json:"says"`
	Command []string `json:"command,omitempty"` // arguments of claviger
}

// Options are the approver's answers, and what the cluster shows only to approvers.
type Options struct {
	Repeat, Skip map[api.ID]bool
	Usage        *api.Usage // may be nil
}

// Plan is what a policy lacks.
type Plan struct {
	Steps      []Step
	Retirement *Step  // must follow the confirmation
	Questions  []Step // left out until Options.Repeat names them
	Tasks      []Task
	Document   *govern.Document // in force after Steps
}

// Plan compares the history with the cluster. It asks about an uncertain statement only if the answer makes a difference.
func (h *History) Plan(o Options) *Plan {
	p := h.planWith(o, nil)
	var questions []Step
	for _, r := range h.records {
		if !r.certain && !o.Repeat[r.id] && !o.Skip[r.id] && !reflect.DeepEqual(p, h.planWith(o, r)) {
			questions = append(questions, Step{Statement: *r.Statement, ID: r.id, Before: p.Document,
				Note: "no journal shows that this statement reached its threshold, or former approvers have signed it"})
		}
	}
	p.Questions = append(questions, p.Questions...)
	return p
}

type planner struct {
	Plan
	Options
	history *History
	intent  *intent
	counter uint64 // the newest after Steps
}

func (h *History) planWith(o Options, also *record) *Plan {
	p := &planner{Plan: Plan{Document: h.inForce}, Options: o, history: h, counter: h.Policy.Counter}
	p.intent = fold(slices.DeleteFunc(slices.Clone(h.records), func(r *record) bool {
		return r.isLost() && (o.Skip[r.id] || (!r.certain && !o.Repeat[r.id] && r != also))
	}))
	// Revocations come before rotations, so that a revoked build gets no new key. Moves and disables need the rotations.
	if p.restoreCreation() && p.restoreDocument() && p.restoreRoots() {
		p.restoreMoves()
		p.restoreDisabling()
		p.restoreRetirement()
	}
	return &p.Plan
}

func (p *planner) addStep(lost *record, st govern.Statement, note string) {
	p.Steps = append(p.Steps, Step{Statement: st, ID: lost.id, Before: p.Document, Note: note})
	p.Document = cmp.Or(st.Document, p.Document)
}

func (p *planner) addTask(lost *record, kind, name, format string, args ...any) {
	p.Tasks = append(p.Tasks, Task{ID: lost.id, Kind: kind, Name: name, Says: strings.Split(fmt.Sprintf(format, args...), "\n")})
}

func (p *planner) findHolder(holder string) *api.PolicyHolder {
	for _, h := range cmp.Or(p.Usage, &api.Usage{}).Holders {
		if h.Kind+":"+h.Name == holder {
			return &h
		}
	}
	return nil
}

// restoreCreation also names the root of counter 1, because a creation cannot, and the cluster may now choose another.
func (p *planner) restoreCreation() bool {
	h, first := p.history, p.intent.roots[1]
	if creation := h.byID[h.Policy.ID]; !h.Exists {
		if p.Skip[creation.id] || !p.checkRoot(first, 1) || !p.checkAgreement(first, 1) {
			return false
		}
		p.addStep(creation, *creation.Statement, "the policy gets its original id")
	}
	if first != nil && first.root() > 0 && h.cluster.Level >= state.LevelDisabling {
		root := govern.Statement{Kind: govern.RotateKeys, Counter: 1, Generation: first.root()}
		signed := h.findSigned(h.place(root, h.Policy.ID))
		interrupted := h.Policy.Accepted == 1 && signed != nil && h.hasQuorum(signed, h.inForce)
		if !h.Exists || interrupted {
			p.addStep(first, root, "")
			delete(p.intent.roots, 1)
		}
	}
	return true
}

func (p *planner) checkRoot(r *record, counter uint64) bool {
	ids, generation := p.history.cluster.GenerationIDs, r.root()
	if generation == 0 || r.entry.RootID.IsZero() || (generation <= uint64(len(ids)) && ids[generation-1] == r.entry.RootID) {
		return true
	}
	p.addTask(r, "root", "", "version %d needs root %.16s of generation %d, which the cluster does not have\n"+
		"recover again with the newest roots-*.wrapped; --skip abandons the data of this version", counter, r.entry.RootID, generation)
	return false
}

// checkAgreement asks if journals disagree about a root that the signed statement does not name.
func (p *planner) checkAgreement(r *record, counter uint64) bool {
	if r.otherRoot == 0 || p.Repeat[r.id] {
		return true
	}
	p.Questions = append(p.Questions, Step{Statement: govern.Statement{Kind: govern.RotateKeys, Counter: counter, Generation: r.root()}, ID: r.id,
		Note: fmt.Sprintf("%s names this root, and another journal names root %d; leave out the wrong journal, because a skip gives up this version", r.entry.Origin, r.otherRoot)})
	return false
}

const (
	noteRevokedBuilds = "WARNING: this allows the revoked builds from the time of the lost handover, until the repair has repeated it"
	noteReplacedKey   = "WARNING: workloads have used another key of this name since the loss, and this replaces it"
)

// ExceedsJournal reports whether a step for a lost handover does more than the approvers had signed.
func (s Step) ExceedsJournal() bool { return s.Note == noteRevokedBuilds || s.Note == noteReplacedKey }

// restoreDocument repeats lost handovers first, because the last document may revoke the builds that offer the keys.
func (p *planner) restoreDocument() bool {
	for _, name := range sortedKeys(p.intent.handovers) {
		r, offer := p.intent.handovers[name], p.findHolder(api.HolderHandover+":"+name)
		switch {
		case !r.isLost():
		case offer != nil && offer.Offer != nil && offer.Offer.Code == r.Handover.Code && !p.intent.rejectedOffers[offer.Offer.ID]:
			note := ""
			if offer.Offer.Replaces && !slices.ContainsFunc(r.Handover.Keys, func(k govern.OfferedKey) bool { return k.Name == name && k.Replaces }) {
				note = noteReplacedKey
			}
			p.addStep(r, govern.Statement{Kind: r.Kind, Handover: &govern.Handover{TEE: r.Handover.TEE, Code: r.Handover.Code,
				Keys: []govern.OfferedKey{{Name: name, Offer: offer.Offer.ID, Replaces: offer.Offer.Replaces}}}}, note)
		default:
			p.addTask(r, "handover", name, "the handover of the key %s is lost, and the rest of the repair waits for it\n"+
				"start the build %s %s, so that it offers the key again\n"+
				"if an app cannot use the key until its stores open, --skip this for now, and keep its other builds stopped\n"+
				"after the repair, make the old build use the key, sign its offer with 'claviger key handover', and repair again", name, r.Handover.TEE, r.Handover.Code)
			p.Tasks[len(p.Tasks)-1].Code = r.Handover.Code
		}
	}
	if p.intent.lostChange != nil {
		p.restoreChange(p.intent.lostChange)
	}
	return len(p.Tasks) == 0
}

func (p *planner) restoreChange(r *record) {
	d, note := p.intent.document, ""
	if wider := p.intent.documentForHandovers(p.history.cluster.Epoch); len(p.Tasks) > 0 && !sameDocument(wider, d) {
		d, note = wider, noteRevokedBuilds
	} else if !sameDocument(d, r.Document) {
		note = "this combines the lost changes with those that were signed after the loss"
	}
	d, err := d.Normal()
	if err != nil {
		p.addTask(r, "document", "", "the lost change conflicts with the changes after the loss: %v\npropose the right document, and --skip this one", err)
		return
	}
	// A change after the loss may have left a build out on purpose. So only the revocations of earlier changes need no answer.
	if old, last := p.intent.overtaken, p.intent.lastChange.Document; old != nil && !p.Repeat[old.id] && !sameDocument(last, p.intent.document) {
		narrow := *last
		narrow.Allow = slices.DeleteFunc(slices.Clone(narrow.Allow), func(a govern.Alternative) bool { return !contains(d.Allow, a) })
		if len(narrow.Allow) == 0 {
			narrow.Allow = nil
		}
		if !sameDocument(&narrow, d) {
			p.Questions = append(p.Questions, Step{Statement: govern.Statement{Kind: govern.Change, Document: d}, ID: old.id, Before: &narrow,
				Note: "the policy has changed since the loss, so this lost change may be outdated; sign the steps before you skip it, to keep its revocations"})
		}
		d = &narrow
	}
	if !sameDocument(p.Document, d) {
		p.addStep(r, govern.Statement{Kind: govern.Change, Document: d}, note)
	}
}

// Revokes reports whether a step removes an alternative from the document.
func (s Step) Revokes() bool {
	return s.Document != nil && slices.ContainsFunc(s.Before.Allow, func(a govern.Alternative) bool { return !contains(s.Document.Allow, a) })
}

func (p *planner) restoreRoots() bool {
	now := p.history.Policy
	for _, counter := range sortedKeys(p.intent.roots) {
		r := p.intent.roots[counter]
		st := govern.Statement{Kind: govern.RotateKeys, Counter: counter}
		if p.history.cluster.Level >= state.LevelDisabling {
			st.Generation = r.root()
		}
		switch {
		case counter <= now.Retired || p.Skip[r.id] || (!r.isLost() && r.Kind != govern.Create):
		case !p.checkRoot(r, counter), counter > p.counter && !p.checkAgreement(r, counter):
			return false
		case counter > p.counter+1:
			p.addTask(r, "root", "", "version %d waits for the rotation to version %d; add a --journal that has it", counter, p.counter+1)
			return false
		case counter > p.counter:
			p.addStep(r, st, "")
			p.counter = counter
		case st.Generation == 0 || st.Generation == now.RootOf(counter):
		default:
			note := fmt.Sprintf("the version has root %d now, so its keys CHANGE: data that was written since the loss needs version %[1]d.%d", now.RootOf(counter), counter)
			if p.Repeat[r.id] {
				p.addStep(r, st, note)
			} else {
				p.Questions = append(p.Questions, Step{Statement: st, ID: r.id, Note: note})
			}
		}
	}
	return true
}

// LostHolders is the holder that stands for the key names that a recovery may have lost.
const LostHolders = api.HolderBuild + ":" + api.LostHolders

// restoreMoves repeats a program's move even if the hold looks right, so that the hold gets a new revision. Moves of the kinds
// asked and build only clear the way for a retirement, and must be decided anew.
func (p *planner) restoreMoves() {
	for _, holder := range sortedKeys(p.intent.moves) {
		r, now := p.intent.moves[holder], p.findHolder(holder)
		st := govern.Statement{Kind: r.Kind, Holders: holder, Counter: r.Counter, Generation: r.Generation}
		if p.history.cluster.Level >= state.LevelKeyRecords {
			st.Repeats = cmp.Or(r.Repeats, r.Epoch)
		}
		program := strings.HasPrefix(holder, api.HolderProgram+":")
		switch {
		case !r.isLost() || r.Counter <= p.history.Policy.Retired:
		case !program && (now == nil || now.Kind != api.HolderNamed || now.Counter >= r.Counter):
		case r.Counter > p.counter || r.Generation > p.history.cluster.Generation:
			p.addTask(r, "move", holder, "%s had moved to version %d.%d, which does not exist", holder, max(r.Generation, 1), r.Counter)
		case st.Repeats == 0 && now == nil && p.Usage != nil && p.Usage.MoreHolders == 0 && p.findHolder(LostHolders) == nil:
			p.addTask(r, "move", holder, "%s had moved to version %d.%d, and the cluster does not know this holder\n"+
				"start it with that version", holder, max(r.Generation, 1), r.Counter)
		default:
			p.addStep(r, st, "")
		}
	}
}

func (p *planner) restoreDisabling() {
	in, disabled, wanted := p.intent, p.history.Policy.Disabled, uint64(0)
	if in.disable != nil {
		wanted = min(in.disable.Counter, p.counter-1)
	}
	if in.enable.isLost() && wanted < disabled {
		p.addStep(in.enable, govern.Statement{Kind: govern.EnableKeys}, "")
		disabled = 0
	}
	if in.disable.isLost() && wanted > max(disabled, p.history.Policy.Retired) {
		p.addStep(in.disable, govern.Statement{Kind: govern.DisableKeys, Counter: wanted}, "")
	}
}

func (p *planner) restoreRetirement() {
	r := p.intent.retire
	if !r.isLost() || r.Counter <= p.history.Policy.Retired || r.Counter >= p.counter {
		return
	}
	step := Step{Statement: govern.Statement{Kind: r.Kind, Counter: r.Counter, Gone: r.Gone, LoseDataUnsafe: r.LoseDataUnsafe},
		ID: r.id, Before: p.Document, Note: "a retirement cannot be undone, and is only signed with or after --confirm"}
	if p.findHolder(LostHolders) != nil && !r.LoseDataUnsafe {
		step.Gone = strings.Join(mergeList(strings.Fields(r.Gone), nil, []string{LostHolders}), " ")
	}
	if p.Repeat[r.id] {
		p.Retirement = &step
	} else {
		p.Questions = append(p.Questions, step)
	}
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
