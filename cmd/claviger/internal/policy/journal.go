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

// aheadError is the name of a policy whose journal has statements that the cluster lacks.
type aheadError string

func (aheadError) Reason() string { return "journal_ahead" }
func (e aheadError) Error() string {
	return fmt.Sprintf("your journal has statements of %s that a recovery has lost.\nRepeat or skip them first: claviger repair %[1]s --key … --dry-run", string(e))
}

// Find returns a policy, or nil if the cluster does not have it.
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

// missing returns what a policy lacks according to journals. A journal that cannot be used prevents nothing.
func missing(s *cli.Streams, v *connect.View, paths []string, p *api.Policy) *plan.Plan {
	if p != nil && v.Now.Epoch > 1 {
		entries := journal.ReadIntact(s, paths, v.Now.ClusterID)
		if h, err := plan.NewHistory(&v.Now, p.ID, p, entries); err == nil {
			return h.Plan(plan.Options{Skip: plan.Skipped(entries)})
		}
	}
	return &plan.Plan{}
}

// LostRoot returns the root generation of the policy's next counter if a journal has its lost rotation, and otherwise 0.
func (f *StepFlags) LostRoot(v *connect.View, p *api.Policy) uint64 {
	lacks := missing(f.cluster.Streams, v, journal.Paths(f.keys...), p)
	for _, step := range slices.Concat(lacks.Steps, lacks.Questions) {
		if step.Kind == govern.RotateKeys && step.Counter == p.Counter+1 {
			return max(step.Generation, api.FirstGeneration)
		}
	}
	return 0
}

// JournalIsAhead reports whether the journals of the keys have statements that the policy lacks.
func (f *StepFlags) JournalIsAhead(v *connect.View, p *api.Policy) bool {
	lacks := missing(f.cluster.Streams, v, journal.Paths(f.keys...), p)
	return len(lacks.Steps)+len(lacks.Tasks) > 0
}

// CheckDocument refuses while the journals of keys have a lost revocation.
func CheckDocument(s *cli.Streams, v *connect.View, keys []string, p *api.Policy) error {
	if slices.ContainsFunc(missing(s, v, journal.Paths(keys...), p).Steps, plan.Step.Revokes) {
		return aheadError(p.Name)
	}
	return nil
}

func changesDocument(step plan.Step) bool { return step.Document != nil }

// checkJournal refuses a statement that would build on a state which lacks lost statements. People may still repeat those by hand.
func (f *StepFlags) checkJournal(ctx context.Context, s *cli.Streams, v *connect.View, st *govern.Statement) error {
	paths := journal.Paths(f.keys...)
	if len(paths) == 0 || v.Now.Epoch == 1 {
		return nil
	}
	if st.Kind == govern.Create {
		// Even the original document is refused, because it may get another root, and lacks the later revocations.
		earlier := slices.DeleteFunc(journal.ReadIntact(s, paths, v.Now.ClusterID), func(e journal.Entry) bool { return e.Epoch >= v.Now.Epoch })
		for _, name := range plan.Names(earlier) {
			if name == st.Subject() {
				return aheadError(name)
			}
		}
		return nil
	}
	p, err := Find(ctx, v, st.Policy.String())
	lacks := missing(s, v, paths, p)
	if len(lacks.Steps)+len(lacks.Tasks) == 0 {
		return err
	}
	repeats := !slices.ContainsFunc(lacks.Steps, changesDocument) && slices.ContainsFunc(lacks.Steps, func(step plan.Step) bool {
		return step.Kind == st.Kind && (st.Kind != govern.RotateKeys || step.Counter == st.Counter && step.Generation == st.Generation)
	})
	// Any change may be a revocation, and a repair merges it with the lost ones. The other kinds withhold keys or recover data.
	urgent := slices.Contains([]govern.Kind{govern.Change, govern.DisableKeys, govern.Reject, govern.SettleHandover}, st.Kind) || !st.Accept.IsZero()
	switch {
	case urgent:
		s.Notice("warning: " + aheadError(p.Name).Error())
	case !repeats:
		return aheadError(p.Name)
	}
	return nil
}

// SaveHistory copies the policy's history into journals, and returns the policy if the cluster has it.
func SaveHistory(ctx context.Context, s *cli.Streams, v *connect.View, paths []string, at journal.Entry, id api.ID) *api.Policy {
	p, err := Find(ctx, v, id.String())
	if err != nil {
		s.Notice(fmt.Sprintf("warning: the journal lacks the policy's history: %v", err))
	} else if p != nil {
		journal.SaveHistory(s, paths, at, &v.Now, p)
	}
	return p
}

// sendRecorded writes the statement to the journals before it sends it, and the outcome afterwards.
func (f *StepFlags) sendRecorded(ctx context.Context, s *cli.Streams, v *connect.View, st *step, signatures [][]byte) (api.StatementReply, error) {
	paths, at := append(journal.PathsToWrite(s, f.keys...), f.journals...), journal.At(&v.Now, v.Target.Now())
	id := at.Signed(&v.Now, nil, string(st.text), nil).Policy
	entry := at.Signed(&v.Now, SaveHistory(ctx, s, v, paths, at, id), string(st.text), signatures)
	journal.Append(s, paths, entry)
	reply, err := f.send(ctx, v, st, signatures)
	if entry.Refused = journal.IsRefusal(err); entry.Refused {
		journal.Append(s, paths, entry)
	} else if at.Index = reply.Index; reply.Done {
		SaveHistory(ctx, s, v, paths, at, id)
	}
	return reply, err
}
