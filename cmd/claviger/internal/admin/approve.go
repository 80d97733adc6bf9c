package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// Approve signs a plan's statement with the session's keys, and submits it. The plan may be old, so Approve checks it again.
// It signs nothing if the statement has been applied, which makes it safe to repeat after a timeout. It does not modify planned.
func (s *Session) Approve(ctx context.Context, planned *Plan) (*Plan, error) {
	if planned.State == Unchanged {
		if !planned.GivesUp.IsZero() {
			journal.Append(s.streams, s.journalsToWrite(), journal.Entry{Cluster: planned.Current.ClusterID, GivenUp: planned.GivesUp})
		}
		return new(*planned), nil
	}
	p, err := s.approveWith(ctx, planned, s.keys)
	if err != nil {
		return nil, withCode(err)
	}
	return p, nil
}

func (s *Session) approveWith(ctx context.Context, planned *Plan, keys []string) (*Plan, error) {
	p := planned.copyToSign()
	var cleared gate.Clearance
	err := s.reader.withView(ctx, func(ctx context.Context, v *connect.View) (err error) {
		if err := p.refresh(ctx, v); err != nil {
			return err
		}
		if p.IsDone() { // the attempt that applied it may have ended before the journal learned of that
			s.saveHistory(v, journal.At(&v.Now, v.Target.Now()), p.Current)
			return nil
		}
		if err := p.checkNotOvertaken(v); err != nil {
			return err
		}
		if p.Parsed.Expired(v.Target.Now()) {
			return errorf(CodeStale, "nothing was signed: the statement expired on %s. Plan the change again", p.Expires)
		}
		const preview = false
		cleared, err = s.passGate(ctx, v, p, preview)
		return err
	})
	if err != nil || p.IsDone() {
		return p, err
	}
	signatures, err := s.signWith(ctx, keys, cleared)
	if err != nil {
		return nil, err
	}
	return p, s.submit(ctx, p, signatures)
}

// copyToSign returns a copy without the findings that depend on the signers and on the time of signing.
func (p *Plan) copyToSign() *Plan {
	next := *p
	next.Signed = nil
	next.Ends = []gate.Ending{}
	next.Warnings = append(gate.Warnings{}, p.lasting...)
	return &next
}

func (s *Session) signWith(ctx context.Context, keys []string, cleared gate.Clearance) (signatures [][]byte, err error) {
	if len(keys) == 0 {
		return nil, cli.Usagef("there is no key to sign with: specify one with --key")
	}
	s.reader.signing.Lock()
	defer s.reader.signing.Unlock()
	if err := s.reader.Cluster.OpenAndAnnounceSigning(); err != nil {
		return nil, err
	}
	for _, key := range keys {
		signature, err := gate.Sign(ctx, s.streams, key, cleared)
		if err != nil {
			return nil, err
		}
		signatures = append(signatures, signature)
	}
	return signatures, nil
}

// Submit sends a plan's statement with signatures that were made elsewhere.
func (s *Session) Submit(ctx context.Context, planned *Plan, signatures [][]byte) (*Plan, error) {
	p := planned.copyToSign()
	if err := s.submit(ctx, p, signatures); err != nil {
		return nil, withCode(err)
	}
	return p, nil
}

// submit sends signatures to the cluster, and records the outcome in p.
func (s *Session) submit(ctx context.Context, p *Plan, signatures [][]byte) error {
	signers, err := gate.SignersOf(p.Text, signatures)
	if err != nil {
		return err
	}
	for _, key := range signers {
		p.Signed = append(p.Signed, key.Fingerprint())
	}
	return s.reader.withView(ctx, func(ctx context.Context, v *connect.View) error {
		// Check again after the signing, which can take minutes, and before a journal records the signatures.
		p.Current, err = Find(ctx, v, cmp.Or(p.Policy, p.Statement)) // the hash of a creation is the policy's id
		if err != nil {
			return err
		}
		const preview = false
		if _, err := s.passGate(ctx, v, p, preview, signers...); err != nil {
			return err
		}
		reply, err := s.sendRecorded(ctx, v, p, signers, signatures)
		if err != nil {
			return err
		}
		p.Policy = reply.Policy.String()
		p.Missing = reply.Missing
		p.State = Waiting
		if reply.Done {
			p.State = Applied
		}
		if p.Parsed.Kind == govern.Create {
			standing, _ := gate.StandingOf(ctx, v, reply.Policy) // only advice: the policy exists in any case
			p.Unconfirmed = standing.Unconfirmed
			p.Closed = standing.Closed
		}
		if p.Unconfirmed {
			p.Warnings.Addf(gate.WarnUnconfirmed, "the new policy awaits a confirmation, because a recovery may have lost it")
		}
		if p.Missing > 0 || p.Unconfirmed {
			p.Reference = gate.Reference(ctx, v, p.Name, reply.Policy)
		}
		return nil
	})
}

func (s *Session) sendSignatures(ctx context.Context, v *connect.View, p *Plan, signatures [][]byte) (api.StatementReply, error) {
	request := api.StatementRequest{Statement: string(p.Text), Signatures: signatures, States: s.backupStates[p.Parsed.Accept]}
	reply, err := v.Client.Govern(ctx, request)
	if !refusesSigner(err) || p.Parsed.Kind != govern.Create || len(signatures) == 1 {
		return reply, err
	}

	// Creating a policy takes the signature of one team member, and its approvers need not be members. Try each one alone.
	for i := range signatures {
		request.Signatures = signatures[i : i+1]
		reply, err = v.Client.Govern(ctx, request)
		if err == nil {
			p.Signed = p.Signed[i : i+1]
		}
		if !refusesSigner(err) {
			break
		}
	}
	return reply, err
}

func refusesSigner(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Stage == "signatures"
}

// explainSendError adds what the signer should do about a failure to submit signatures.
func (s *Session) explainSendError(p *Plan, signers []govern.Key, err error) error {
	problem, answered := errors.AsType[*api.Problem](err)
	switch {
	case !answered || errors.Is(err, context.DeadlineExceeded) || codeOfProblem(problem) == CodeUnavailable:
		return errorf(CodeOutcomeUnknown, "%w\nThe cluster may have received statement %s. Approving that hash again is safe", connect.Unreached(err), p.Statement)
	case !refusesSigner(err):
		return err
	case p.Parsed.Kind == govern.Create:
		team, _, _ := govern.SplitName(p.Name)
		cause := strings.TrimPrefix(problem.Detail, state.ErrTeam.Error()+": ")
		message := fmt.Sprintf("%s was not created: %s.\nThe operators set a team's members and its number of policies with 'claviger cluster team %s'", p.Name, cause, team)
		return &codedError{code: CodeNotAuthorized, message: message, cause: err}
	}
	return fmt.Errorf("%w%s", err, s.describeNonApprovers(p.Current, signers))
}

// describeNonApprovers returns a line of advice for each signer that is not an approver. The cluster refuses all signatures
// without naming that signer.
func (s *Session) describeNonApprovers(policy *api.Policy, signers []govern.Key) (lines string) {
	if policy == nil {
		return ""
	}
	history, err := govern.Trace(policy)
	if err != nil {
		return ""
	}
	for i, key := range signers {
		if gate.IsApprover(govern.InForce(history), key) {
			continue
		}
		name := key.Fingerprint()
		// The key files match the signers by index, unless the signatures were made elsewhere.
		if len(s.keys) == len(signers) {
			name = s.keys[i] + " (" + name + ")"
		}
		lines += "\nThe key " + name + " is not an approver of the current policy. Sign without it"
	}
	return lines
}
