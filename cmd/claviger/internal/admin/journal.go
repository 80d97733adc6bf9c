package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	repairplan "github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// journalAheadError reports that a journal, the local record of what a key has signed, has statements about a policy that
// the cluster has lost in a recovery. Its value is the policy's name.
type journalAheadError string

func (journalAheadError) Reason() string { return CodeJournalAhead }
func (e journalAheadError) Error() string {
	name := string(e)
	return fmt.Sprintf("your journal has statements of %s that a recovery has lost.\nRepeat or skip them first: claviger repair %s --key … --dry-run",
		name, name)
}

// planLostStatements returns the repair plan for a policy according to the journals. The plan is empty if p is nil,
// if the cluster was never recovered, or if the journals are unusable, because a broken journal must not block a statement.
func (s *Session) planLostStatements(v *connect.View, p *api.Policy) *repairplan.Plan {
	if p == nil || len(s.keys) == 0 || v.Now.Epoch <= 1 {
		return &repairplan.Plan{}
	}
	entries := s.journalEntries(v)
	h, err := repairplan.NewHistory(&v.Now, p.ID, p, entries)
	if err != nil {
		return &repairplan.Plan{}
	}
	return h.Plan(repairplan.Options{Skip: repairplan.Skipped(entries)})
}

// lostRoot returns the root generation of the policy's next key version, if a journal records a lost rotation to that version.
// Otherwise it returns 0.
func (s *Session) lostRoot(v *connect.View, p *api.Policy) uint64 {
	lost := s.planLostStatements(v, p)
	for _, step := range slices.Concat(lost.Steps, lost.Questions) {
		if step.Kind == govern.RotateKeys && step.Counter == p.Counter+1 {
			return max(step.Generation, api.FirstGeneration)
		}
	}
	return 0
}

// journalIsAhead reports whether the journals of the signing keys have statements about the policy that the cluster has lost.
func (s *Session) journalIsAhead(v *connect.View, p *api.Policy) bool {
	lost := s.planLostStatements(v, p)
	return len(lost.Steps) > 0 || len(lost.Tasks) > 0
}

// CheckDocument returns an error if the journals of the given keys record a revocation that the cluster has lost.
func CheckDocument(s *cli.Streams, v *connect.View, keys []string, p *api.Policy) error {
	session := &Session{streams: s, keys: keys}
	if slices.ContainsFunc(session.planLostStatements(v, p).Steps, repairplan.Step.Revokes) {
		return journalAheadError(p.Name)
	}
	return nil
}

func changesDocument(step repairplan.Step) bool { return step.Document != nil }

// checkJournal refuses a statement if the journals show that the cluster has lost earlier statements about the policy, because
// the new one would build on an outdated state. It allows a statement that repeats a lost one by hand, and only warns about
// an urgent one.
func (s *Session) checkJournal(v *connect.View, p *Plan) error {
	st := p.Parsed
	if len(s.keys) == 0 || v.Now.Epoch == 1 { // in epoch 1, the cluster has never been recovered
		return nil
	}
	if st.Kind == govern.Create {
		// Refuse to create a policy that existed before the recovery, even from its original document. The new policy could get
		// a different root, and would lack the later revocations.
		entries := slices.Clone(s.journalEntries(v))
		earlier := slices.DeleteFunc(entries, func(e journal.Entry) bool { return e.Epoch >= v.Now.Epoch })
		for _, name := range repairplan.Names(earlier) {
			if name == st.Subject() {
				return journalAheadError(name)
			}
		}
		return nil
	}

	lost := s.planLostStatements(v, p.Current)
	switch {
	case len(lost.Steps) == 0 && len(lost.Tasks) == 0:
		return nil
	case isUrgent(st):
		p.Warnings = append(p.Warnings, journalAheadError(p.Name).Error())
		return nil
	case repeatsLostStep(st, lost.Steps):
		return nil
	}
	return journalAheadError(p.Name)
}

// isUrgent reports whether a statement must not wait for a repair. Any change of the document may be a revocation, and a
// repair merges it with the lost changes. The other urgent statements withhold keys or recover data.
func isUrgent(st *govern.Statement) bool {
	urgentKinds := []govern.Kind{govern.Change, govern.DisableKeys, govern.Reject, govern.SettleHandover}
	return slices.Contains(urgentKinds, st.Kind) || !st.Accept.IsZero()
}

// repeatsLostStep reports whether st has the same kind as a lost step, and for a rotation also the same version and root. It
// returns false as long as any lost step changes the document.
func repeatsLostStep(st *govern.Statement, lost []repairplan.Step) bool {
	if slices.ContainsFunc(lost, changesDocument) {
		return false
	}
	return slices.ContainsFunc(lost, func(step repairplan.Step) bool {
		if step.Kind != st.Kind {
			return false
		}
		return st.Kind != govern.RotateKeys || (step.Counter == st.Counter && step.Generation == st.Generation)
	})
}

// SaveHistory fetches a policy and copies its history into the journals in paths. It returns the policy, or nil if the cluster
// does not have it or cannot be asked.
func SaveHistory(ctx context.Context, s *cli.Streams, v *connect.View, paths []string, at journal.Entry, id api.ID) *api.Policy {
	p, err := Find(ctx, v, id.String())
	if err != nil {
		s.Notice(fmt.Sprintf("warning: the journal lacks the policy's history: %v", err))
	} else if p != nil {
		journal.SaveHistory(s, paths, at, &v.Now, p)
	}
	return p
}

// journalEntries returns what the keys' journals had about the cluster when the session first needed them.
func (s *Session) journalEntries(v *connect.View) []journal.Entry {
	if !s.entriesRead {
		s.entries = journal.ReadIntact(s.streams, journal.Paths(s.keys...), v.Now.ClusterID)
		s.entriesRead = true
	}
	return s.entries
}

// hasRejected reports whether the journals have a rejection of the proposal with the given hash.
func (s *Session) hasRejected(v *connect.View, policy api.ID, hash string) bool {
	return slices.ContainsFunc(s.journalEntries(v), func(e journal.Entry) bool {
		if e.Policy != policy {
			return false
		}
		st, err := govern.Parse([]byte(e.Statement))
		return err == nil && st.Kind == govern.Reject && st.Proposal.String() == hash
	})
}

func (s *Session) journalsToWrite() []string {
	return append(journal.PathsToWrite(s.streams, s.keys...), s.Journals...)
}

// saveHistory copies the history of a policy, which may be nil, into the journals.
func (s *Session) saveHistory(v *connect.View, at journal.Entry, p *api.Policy) {
	if p != nil {
		s.saved.SaveHistory(s.streams, s.journalsToWrite(), at, &v.Now, p)
	}
}

// sendRecorded sends a statement to the cluster. It records the statement in the journals beforehand, and the outcome
// afterwards.
func (s *Session) sendRecorded(ctx context.Context, v *connect.View, p *Plan, signatures [][]byte) (api.StatementReply, error) {
	at := journal.At(&v.Now, v.Target.Now())
	s.saveHistory(v, at, p.Current)
	entry := at.Signed(&v.Now, p.Current, string(p.Text), signatures)
	journal.Append(s.streams, s.journalsToWrite(), entry)

	reply, err := s.sendSignatures(ctx, v, p, signatures)
	if journal.IsRefusal(err) {
		entry.Refused = true
		journal.Append(s.streams, s.journalsToWrite(), entry)
	}
	if err != nil || !reply.Done {
		return reply, err
	}
	changed, err := Find(ctx, v, reply.Policy.String())
	if err != nil {
		p.Warnings = append(p.Warnings, fmt.Sprintf("the journal lacks the policy's history: %v", err))
	}
	at.Index = reply.Index
	s.saveHistory(v, at, changed)
	return reply, nil
}
