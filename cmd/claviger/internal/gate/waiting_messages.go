package gate

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/govern"
)

// Ending is a waiting proposal that another statement ends.
type Ending struct {
	Kind         govern.Kind `json:"kind"`
	Statement    string      `json:"statement"` // its hash
	Says         []string    `json:"says"`
	Signed       []string    `json:"signed"`
	DropsRemoval bool        `json:"drops_removal"` // the proposal takes something away that the other statement does not
}

func (g *Gate) describeEnding(p proposal, dropsRemoval bool) Ending {
	inForce := g.History.State().Document
	return Ending{
		Kind:         p.Kind,
		Statement:    p.hash.String(),
		Says:         ExplainStep(p.Statement, inForce),
		Signed:       KeyNames(p.signers, inForce),
		DropsRemoval: dropsRemoval,
	}
}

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
	case govern.ConfirmRegisters, govern.Reopen:
		lines = append(lines, "An approver who has not signed the revocation can propose this statement, and you can then approve it")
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

// warning says what it means that a statement of the given kind drops the proposal's removal.
func (e Ending) warning(by govern.Kind) string {
	when := "when it is applied, or as soon as the same approver proposes it"
	if !by.JoinsHistory() {
		when = "if the same approver proposes it"
	}
	warning := fmt.Sprintf("this statement DISCARDS the waiting proposal %s %s. What that proposal takes away then stays in force", e.Statement, when)
	if by == govern.RotateKeys && e.Kind == govern.Change {
		warning += ", and a build that it revokes obtains the new key version"
	}
	return warning
}
