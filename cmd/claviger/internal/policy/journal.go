package policy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// journalAheadError reports that a journal, the local record of what a key has signed, has statements about a policy that
// the cluster has lost in a recovery. Its value is the policy's name.
type journalAheadError string

func (journalAheadError) Reason() string { return "journal_ahead" }
func (e journalAheadError) Error() string {
	name := string(e)
	return fmt.Sprintf("your journal has statements of %s that a recovery has lost.\nRepeat or skip them first: claviger repair %s --key … --dry-run",
		name, name)
}

// Find fetches a policy by name or id. It returns nil if the cluster has no such policy.
func Find(ctx context.Context, v *connect.View, which string) (*api.Policy, error) {
	p, err := v.Client.Policy(ctx, which)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return nil, nil
	}
	if err != nil {
		return nil, connect.Unreached(err)
	}
	return &p, nil
}

// planLostStatements returns the repair plan for a policy according to the journals in paths. The plan is empty if p is nil,
// if the cluster was never recovered, or if the journals are unusable, because a broken journal must not block a statement.
func planLostStatements(s *cli.Streams, v *connect.View, paths []string, p *api.Policy) *plan.Plan {
	if p == nil || v.Now.Epoch <= 1 {
		return &plan.Plan{}
	}
	entries := journal.ReadIntact(s, paths, v.Now.ClusterID)
	h, err := plan.NewHistory(&v.Now, p.ID, p, entries)
	if err != nil {
		return &plan.Plan{}
	}
	return h.Plan(plan.Options{Skip: plan.Skipped(entries)})
}

// LostRoot returns the root generation of the policy's next key version, if a journal records a lost rotation to that version.
// Otherwise it returns 0.
func (f *StepFlags) LostRoot(v *connect.View, p *api.Policy) uint64 {
	lost := planLostStatements(f.cluster.Streams, v, journal.Paths(f.keys...), p)
	for _, step := range slices.Concat(lost.Steps, lost.Questions) {
		if step.Kind == govern.RotateKeys && step.Counter == p.Counter+1 {
			return max(step.Generation, api.FirstGeneration)
		}
	}
	return 0
}

// JournalIsAhead reports whether the journals of the signing keys have statements about the policy that the cluster has lost.
func (f *StepFlags) JournalIsAhead(v *connect.View, p *api.Policy) bool {
	lost := planLostStatements(f.cluster.Streams, v, journal.Paths(f.keys...), p)
	return len(lost.Steps) > 0 || len(lost.Tasks) > 0
}

// CheckDocument returns an error if the journals of the given keys record a revocation that the cluster has lost.
func CheckDocument(s *cli.Streams, v *connect.View, keys []string, p *api.Policy) error {
	if slices.ContainsFunc(planLostStatements(s, v, journal.Paths(keys...), p).Steps, plan.Step.Revokes) {
		return journalAheadError(p.Name)
	}
	return nil
}

func changesDocument(step plan.Step) bool { return step.Document != nil }

// checkJournal refuses a statement if the journals show that the cluster has lost earlier statements about the policy, because
// the new one would build on an outdated state. It allows a statement that repeats a lost one by hand, and only warns about
// an urgent one.
func (f *StepFlags) checkJournal(ctx context.Context, s *cli.Streams, v *connect.View, st *govern.Statement) error {
	paths := journal.Paths(f.keys...)
	if len(paths) == 0 || v.Now.Epoch == 1 { // in epoch 1, the cluster has never been recovered
		return nil
	}
	if st.Kind == govern.Create {
		// Refuse to create a policy that existed before the recovery, even from its original document. The new policy could get
		// a different root, and would lack the later revocations.
		entries := journal.ReadIntact(s, paths, v.Now.ClusterID)
		earlier := slices.DeleteFunc(entries, func(e journal.Entry) bool { return e.Epoch >= v.Now.Epoch })
		for _, name := range plan.Names(earlier) {
			if name == st.Subject() {
				return journalAheadError(name)
			}
		}
		return nil
	}

	p, err := Find(ctx, v, st.Policy.String())
	if err != nil {
		return err
	}
	lost := planLostStatements(s, v, paths, p)
	switch {
	case len(lost.Steps) == 0 && len(lost.Tasks) == 0:
		return nil
	case isUrgent(st):
		s.Notice("warning: " + journalAheadError(p.Name).Error())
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
func repeatsLostStep(st *govern.Statement, lost []plan.Step) bool {
	if slices.ContainsFunc(lost, changesDocument) {
		return false
	}
	return slices.ContainsFunc(lost, func(step plan.Step) bool {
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

// sendRecorded sends a statement to the cluster. It records the statement in the journals beforehand, and the outcome
// afterwards.
func (f *StepFlags) sendRecorded(ctx context.Context, s *cli.Streams, v *connect.View, sub *submission, signatures [][]byte) (api.StatementReply, error) {
	paths := append(journal.PathsToWrite(s, f.keys...), f.journals...)
	at := journal.At(&v.Now, v.Target.Now())
	id := at.Signed(&v.Now, nil, string(sub.text), nil).Policy // this entry is built only to learn the policy's id
	p := SaveHistory(ctx, s, v, paths, at, id)
	entry := at.Signed(&v.Now, p, string(sub.text), signatures)
	journal.Append(s, paths, entry)

	reply, err := f.sendSignatures(ctx, v, sub, signatures)
	if journal.IsRefusal(err) {
		entry.Refused = true
		journal.Append(s, paths, entry)
	} else if reply.Done {
		at.Index = reply.Index
		SaveHistory(ctx, s, v, paths, at, id)
	}
	return reply, err
}
