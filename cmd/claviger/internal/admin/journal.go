package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// openGate joins a policy, which is nil before its creation, with the session's journals. If signers is empty, the
// session's keys are the signers.
func (s *Session) openGate(ctx context.Context, v *connect.View, p *api.Policy, signers ...govern.Key) (*gate.Gate, error) {
	return gate.Open(ctx, v, p, gate.Signer{
		Streams:  s.streams,
		KeyFiles: s.keys,
		Journals: s.Journals,
		Keys:     signers,
	})
}

// SaveHistory fetches a policy and copies its history into the journals in paths.
func SaveHistory(ctx context.Context, s *cli.Streams, v *connect.View, paths []string, at journal.Entry, id api.ID) {
	p, err := Find(ctx, v, id.String())
	if err != nil {
		s.Notice(fmt.Sprintf("warning: the journal lacks the policy's history: %v", err))
	} else if p != nil {
		journal.SaveHistory(s, paths, at, &v.Now, p)
	}
}

// journalEntries returns what the keys' journals have about the cluster. The gate reports their damage.
func (s *Session) journalEntries(v *connect.View) []journal.Entry {
	entries, _ := journal.Statements(s.streams, journal.Paths(s.keys...), v.Now.ClusterID)
	return entries
}

// hasRejected reports whether the journals show that a person has rejected the proposal with the given hash.
func (s *Session) hasRejected(v *connect.View, policy api.ID, hash string) bool {
	return slices.ContainsFunc(s.journalEntries(v), func(e journal.Entry) bool {
		if e.Policy != policy || e.FromFile {
			return !e.GivenUp.IsZero() && e.GivenUp.String() == hash
		}
		st, err := govern.Parse([]byte(e.Statement))
		return err == nil && st.Kind == govern.Reject && st.Proposal.String() == hash
	})
}

// wasRefused reports whether the journals show that the cluster has refused a signature for a statement.
func (s *Session) wasRefused(v *connect.View, statement string) bool {
	return slices.ContainsFunc(s.journalEntries(v), func(e journal.Entry) bool { return e.Refused && e.Statement == statement })
}

func (s *Session) journalsToWrite() []string {
	return append(journal.PathsToWrite(s.streams, s.keys...), s.Journals...)
}

// saveHistory copies the history of a policy, which may be nil, into the journals.
func (s *Session) saveHistory(v *connect.View, at journal.Entry, p *api.Policy) {
	if p != nil {
		journal.SaveHistory(s.streams, s.journalsToWrite(), at, &v.Now, p)
	}
}

// sendRecorded sends a statement to the cluster. It records the statement in the journals beforehand, and the outcome
// afterwards. The outcome has the index in the Raft log, by which a restore can tell that it has lost this signature.
func (s *Session) sendRecorded(ctx context.Context, v *connect.View, p *Plan, signers []govern.Key, signatures [][]byte) (api.StatementReply, error) {
	at := journal.At(&v.Now, v.Target.Now())
	s.saveHistory(v, at, p.Current)
	entry := at.Signed(&v.Now, p.Current, string(p.Text), signatures)
	entry.FromFile = p.source == gate.FromFile
	if err := journal.Record(s.journalsToWrite(), entry); err != nil {
		return api.StatementReply{}, errorf(CodeSigningFailed, "nothing was sent: %w", err)
	}

	reply, err := s.sendSignatures(ctx, v, p, signatures)
	entry.Refused = journal.IsRefusal(err)
	entry.Index = reply.Index
	if err == nil || entry.Refused {
		journal.Append(s.streams, s.journalsToWrite(), entry)
	}
	if err != nil {
		return reply, s.explainSendError(p, signers, err)
	}
	if !reply.Done {
		return reply, nil
	}
	changed, err := Find(ctx, v, reply.Policy.String())
	if err != nil {
		p.Warnings.Addf(gate.WarnJournalIncomplete, "the journal lacks the policy's history: %v", err)
	}
	if changed != nil {
		p.Current = changed
	}
	at.Index = reply.Index
	s.saveHistory(v, at, changed)
	return reply, nil
}
