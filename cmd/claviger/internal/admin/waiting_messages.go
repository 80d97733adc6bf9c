package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// RevocationWaitingError reports that a signature could end proposals that remove a build, an approver or a writer.
type RevocationWaitingError struct {
	Policy    string // how commands name the policy
	Proposals []Ending

	refused     govern.Kind
	sameCluster string // the flags that select the cluster
}

// Reason implements cli.Reasoned.
func (*RevocationWaitingError) Reason() string { return CodeRevocationWaiting }

// Error shows each proposal in full, because one that removes something may also add something.
func (e *RevocationWaitingError) Error() string {
	lines := []string{"no signature was sent: this statement could discard a revocation that is waiting for approval."}
	include := ""
	for _, proposal := range e.Proposals {
		arguments := fmt.Sprintf("%s --proposal %s%s --key …", e.Policy, proposal.Statement, e.sameCluster)
		lines = append(lines, proposal.Describe()...)
		lines = append(lines,
			"If it is right, have it approved first: claviger policy approve "+arguments,
			"If it is wrong, reject it with each key that signs here: claviger policy reject "+arguments)
		include += " --include " + proposal.Statement
	}
	switch e.refused {
	case govern.Change:
		lines = append(lines, "To combine several revocations in one proposal, run 'claviger policy revoke' with"+include)
	case govern.ConfirmRegisters:
		lines = append(lines, "An approver who has not signed the revocation can propose this confirmation, and you can then approve it")
	}
	return strings.Join(lines, "\n")
}

// Describe returns a line that names the proposal, and indented lines with its content.
func (e Ending) Describe() []string {
	lines := []string{fmt.Sprintf("proposal %s, signed by %s:", e.Statement, strings.Join(e.Signed, ", "))}
	for _, line := range e.Says {
		lines = append(lines, "  "+line)
	}
	return lines
}

// Warning says what it means that a statement of the given kind ends the proposal. It is empty if no removal is dropped.
func (e Ending) Warning(by govern.Kind) string {
	if !e.DropsRemoval {
		return ""
	}
	when := "when it is applied, or as soon as the same approver proposes it"
	if by == govern.ConfirmRegisters {
		when = "if the same approver proposes it"
	}
	warning := fmt.Sprintf("this statement DISCARDS the waiting proposal %s %s. What that proposal takes away then stays in force", e.Statement, when)
	if by == govern.RotateKeys && e.Kind == govern.Change {
		warning += ", and a build that it revokes obtains the new key version"
	}
	return warning
}

// referenceTo returns how a command names a policy: by its name, or by its id if another policy has that name.
func referenceTo(ctx context.Context, v *connect.View, name string, id api.ID) string {
	if named, _ := Find(ctx, v, name); named != nil && named.ID != id {
		return id.String()
	}
	return name
}

// checkWaiting applies Proposals.Check to a plan. It lists the proposals that end, and warns of each removal that is dropped.
func (p *Plan) checkWaiting(ctx context.Context, v *connect.View, signers []govern.Key) error {
	if p.Current == nil || len(p.Current.Open) == 0 {
		return nil
	}
	waiting, err := WaitingOf(p.Current, v.Target.Now())
	if err != nil {
		return err
	}
	ends, err := waiting.Check(p.Parsed, signers, RefuseEnding)
	if refusal, ok := errors.AsType[*RevocationWaitingError](err); ok {
		refusal.Policy = referenceTo(ctx, v, p.Name, p.Current.ID)
		refusal.sameCluster = v.SameCluster
	}
	if err != nil {
		return err
	}
	for _, ending := range ends {
		p.Ends = append(p.Ends, ending)
		if warning := ending.Warning(p.Parsed.Kind); warning != "" {
			p.Warnings = append(p.Warnings, warning)
		}
	}
	return nil
}
