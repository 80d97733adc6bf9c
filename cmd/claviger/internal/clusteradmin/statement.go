// Package clusteradmin plans, signs and submits the statements of a cluster's operators, as package admin does for approvers.
//
// A Change describes what is wanted. Plan turns it into the cluster's next Statement, which the caller shows. Statement.Add takes
// the signatures of other operators, and Statement.Sign adds our own. They leave the process only through Statement.Export or
// Statement.Submit, which write the signers' journals first. A statement is always built from the Change, so an operator never
// signs one that somebody else has supplied.
package clusteradmin

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/state"
)

// Draft is the content of a statement.
type Draft struct {
	Body    api.AdminBody
	Then    api.AdminBody // a second statement that is signed together with the first; see api.AdminRequest.Then
	States  []byte        // store states that are sent along with the statement; see api.EncodeStates
	Says    []string      // describes the statement for the operator
	Present any           // the state that the statement replaces, if the Change has read it
	Command []string      // the arguments that make the same statement; 'claviger repair' prints them if a recovery loses it
	Returns []string      // what the statement brings back, although the operators have removed it
}

// RefuseReturns returns the error for a cluster.yaml that brings these things back, or nil if there are none.
func RefuseReturns(returns []string) error {
	if len(returns) == 0 {
		return nil
	}
	return fmt.Errorf("stopped, because the file would undo a later change:\n%s\n"+
		"Get the current cluster.yaml. To undo that change on purpose, add --bring-back", strings.Join(returns, "\n"))
}

// Change drafts a statement for the cluster as the view shows it.
type Change func(context.Context, *connect.View) (Draft, error)

// Statement is a statement that is being signed. Its JSON is the output of the commands.
type Statement struct {
	ClusterID string          `json:"cluster_id"`
	Name      string          `json:"name"`
	Epoch     uint64          `json:"epoch"`
	Sequence  uint64          `json:"sequence"`
	Kind      string          `json:"kind"`
	Body      api.AdminBody   `json:"body"`
	Then      api.AdminBody   `json:"then,omitempty"`    // the node policy that takes effect later; see --then-remove
	Says      []string        `json:"says"`              // description of the statement for the operator
	Present   any             `json:"present,omitempty"` // the state before the statement
	Threshold uint64          `json:"threshold"`
	Signed    []string        `json:"signed,omitempty"` // public keys, hex
	Accepted  *api.AdminReply `json:"accepted,omitempty"`

	Operators *api.Operators `json:"-"` // the current operators

	request    api.AdminRequest // without signatures
	signed     Signatures
	thenSigned *CompanionSignatures
	signers    map[string]ed25519.PrivateKey // our keys that have signed, by file name
	entry      journal.Entry                 // what to record in the signers' journals
	recorded   bool                          // the journals of all signers have the entry
}

// Plan returns the cluster's next statement, without any signatures. It reads the sequence number before the change reads anything.
// So if other operators change the cluster at any later time, the cluster refuses this statement.
func Plan(ctx context.Context, v *connect.View, change Change) (*Statement, error) {
	v.Now = v.FromLeader(ctx) // a follower may not have applied the last statement yet
	d, err := change(ctx, v)
	if err != nil {
		return nil, err
	}
	return newStatement(v.Now, v.Manifest, d, v.Target.Now())
}

func newStatement(status api.Cluster, m *api.Manifest, d Draft, now time.Time) (*Statement, error) {
	if status.Ended {
		return nil, api.NewProblem(api.CodeEnded, "the operators have ended this epoch; continue with 'claviger cluster recover'")
	}
	if err := checkFeatureLevel(status, d.Body); err != nil {
		return nil, err
	}
	mandate, err := status.Mandate(m) // the operators and the node policy in force
	if err != nil {
		return nil, err
	}
	request, err := d.encode(status)
	if err != nil {
		return nil, err
	}
	st := &Statement{
		ClusterID: status.ClusterID.String(),
		Name:      m.Name,
		Epoch:     status.Epoch,
		Sequence:  status.AdminSequence + 1,
		Kind:      d.Body.AdminKind(),
		Body:      d.Body,
		Then:      d.Then,
		Says:      d.Says,
		Present:   d.Present,
		Threshold: mandate.Operators.Threshold,
		Operators: &mandate.Operators,

		request:    request,
		signed:     Signatures{Operators: &mandate.Operators, Message: request.Statement},
		thenSigned: NewCompanionSignatures(&mandate.Operators, followingPolicyOf(request).Statement),
		signers:    map[string]ed25519.PrivateKey{},
		entry: journal.Entry{
			Cluster: status.ClusterID, Epoch: status.Epoch, LogSize: status.LogSize, Time: now.UTC(),
			Operator: request.Statement, Says: d.Says, Command: d.Command,
		},
	}
	st.entry.Machines, _ = d.Present.(*api.MachineLists)
	st.entry.Exceptions, _ = d.Present.(*api.Exceptions)
	return st, nil
}

// encode returns the draft as the cluster's next request, without any signatures.
func (d Draft) encode(status api.Cluster) (r api.AdminRequest, err error) {
	r.States = d.States
	body := d.Body
	// Operators sign the abridged form, and the recipients travel next to the statement.
	if c, ok := body.(*api.OperatorsChange); ok {
		body, r.Recipients = c.Abridged()
	}
	r.Statement, err = api.NewAdmin(status.ClusterID, status.Epoch, status.AdminSequence+1, body)
	if err != nil || d.Then == nil {
		return r, err
	}
	r.Then = &api.FollowingPolicy{}
	r.Then.Statement, err = api.NewAdmin(status.ClusterID, status.Epoch, status.AdminSequence+1, d.Then)
	return r, err
}

// Digest is a hash of what the operators sign.
func (st *Statement) Digest() [sha256.Size]byte {
	return sha256.Sum256(slices.Concat(st.signed.Message, st.thenSigned.Message))
}

// Command returns the arguments of the command that makes this statement.
func (st *Statement) Command() []string { return st.entry.Command }

// ParseRequest parses another operator's file, which has the JSON of what Export has returned.
func ParseRequest(raw []byte) (r api.AdminRequest, err error) {
	if err := api.DecodeJSON(raw, api.MaxLongListBody, &r); err != nil {
		return r, fmt.Errorf("%w: %w", errStatementMismatch, err)
	}
	return r, nil
}

// Matches reports whether another operator's request is for this statement. It does not check the signatures.
func (st *Statement) Matches(theirs api.AdminRequest) bool {
	return bytes.Equal(theirs.Statement, st.signed.Message) && bytes.Equal(followingPolicyOf(theirs).Statement, st.thenSigned.Message)
}

// Add adds the signatures of another operator's request, which must be for this statement. An invalid signature is an error,
// because the operators would otherwise learn too late that it does not count.
func (st *Statement) Add(theirs api.AdminRequest) error {
	if !bytes.Equal(theirs.Statement, st.signed.Message) {
		return fmt.Errorf("%w: %s; review it, and ask the operator who wrote it",
			errStatementMismatch, describeAdminDifference(theirs.Statement, st.signed.Message))
	}
	theirThen := followingPolicyOf(theirs)
	if err := st.signed.Add(theirs.Approvals...); err != nil {
		return err
	}
	if err := st.thenSigned.AddFromFile(theirThen.Statement, theirThen.Approvals); err != nil {
		return fmt.Errorf("%w: --then-remove: %w", errStatementMismatch, err)
	}
	st.Signed = st.signed.Keys()
	return nil
}

// Sign signs with the secret keys in these files.
func (st *Statement) Sign(s *cli.Streams, keyFiles ...string) error {
	for _, name := range keyFiles {
		key, err := ReadKeyOfOperator(s, name, st.Operators, "cluster")
		if err != nil {
			return err
		}
		st.signers[name] = key
		st.recorded = false
		if err := errors.Join(st.signed.Add(api.Approve(st.signed.Message, key)...), st.thenSigned.Sign(key)); err != nil {
			return err
		}
	}
	st.Signed = st.signed.Keys()
	return nil
}

// Enough reports whether the signatures reach the threshold.
func (st *Statement) Enough() bool { return uint64(len(st.Signed)) >= st.Threshold }

// Export records the statement in the signers' journals, and then returns it with its signatures.
func (st *Statement) Export(s *cli.Streams) (api.AdminRequest, error) {
	if !st.recorded {
		if err := journal.RecordOperator(s, st.signers, st.entry); err != nil {
			return api.AdminRequest{}, fmt.Errorf("nothing was sent: %w", err)
		}
		st.recorded = true
	}
	r := st.request
	r.Approvals = st.signed.List()
	if r.Then != nil {
		r.Then = &api.FollowingPolicy{Statement: r.Then.Statement, Approvals: st.thenSigned.List()}
	}
	return r, nil
}

// Submit sends the statement to the cluster, and sets st.Accepted. The journals record it twice: before it is sent, and with the
// outcome.
func (st *Statement) Submit(ctx context.Context, s *cli.Streams, c *client.Client) error {
	request, err := st.Export(s)
	if err != nil {
		return err
	}
	reply, err := c.Operate(ctx, request)
	outcome := st.entry
	outcome.Done = err == nil
	outcome.Refused = journal.IsRefusal(err)
	outcome.Index = reply.Index
	journal.AppendOperator(s, st.signers, outcome)
	if err != nil {
		return err
	}
	st.Accepted = &reply
	return nil
}

// repeatFlag returns the arguments that pass each value with the flag.
func repeatFlag(flag string, values []string) (args []string) {
	for _, value := range values {
		args = append(args, flag, value)
	}
	return args
}

// errStatementMismatch means that another operator's file does not contain the statement that the command describes.
var errStatementMismatch = errors.New("the statement does not match this command")

// checkFeatureLevel returns an error if the cluster's feature level is too low for this kind of statement.
func checkFeatureLevel(status api.Cluster, body api.AdminBody) error {
	// A lost member of an earlier release keeps the level down, so its removal must be possible.
	if body.AdminKind() == api.AdminRemove {
		return nil
	}
	if err := api.CheckLevel(status.Level); err != nil {
		return err
	}
	if required := state.RequiredLevel(body); status.Level < required {
		return fmt.Errorf("this needs feature level %d, but the cluster is at %d; update all nodes first", required, status.Level)
	}
	return nil
}

// followingPolicyOf returns the second node policy that a request carries, or the zero value if it has none.
func followingPolicyOf(r api.AdminRequest) api.FollowingPolicy {
	if r.Then == nil {
		return api.FollowingPolicy{}
	}
	return *r.Then
}

// describeAdminDifference explains how another operator's statement differs from ours.
func describeAdminDifference(theirsRaw, oursRaw []byte) string {
	theirs, err := api.ParseAdmin(theirsRaw)
	if err != nil {
		return "the file holds no statement"
	}
	ours, err := api.ParseAdmin(oursRaw)
	if err != nil {
		return "the statements cannot be compared"
	}
	switch {
	case theirs.ClusterID != ours.ClusterID:
		return fmt.Sprintf("the file is for cluster %s", theirs.ClusterID)
	case theirs.Epoch != ours.Epoch || theirs.Sequence != ours.Sequence:
		return fmt.Sprintf(
			"the file is for statement %d of epoch %d, but the next one is %d of epoch %d: another statement was accepted first, so start again without --with",
			theirs.Sequence, theirs.Epoch, ours.Sequence, ours.Epoch)
	case theirs.Kind != ours.Kind:
		return fmt.Sprintf("the file is a statement of kind %s, this command makes one of kind %s", theirs.Kind, ours.Kind)
	}
	return fmt.Sprintf("the file is a statement of the same kind, %s, with different content", theirs.Kind)
}
