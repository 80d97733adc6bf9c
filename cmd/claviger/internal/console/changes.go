package console

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/kds/govern"
)

// change is a statement about a policy that waits for signatures.
type change struct {
	policy, statement string
	says              []string
	needs             int      // more signatures
	missing           []string // whose signatures can still come
	backup            bool     // it accepts one
}

// changesOf says whom the open statements of a policy wait for.
func changesOf(life *policy.Life) (all []change) {
	if life.Document == nil {
		return nil
	}
	for _, open := range life.Open {
		c := change{policy: life.Name, statement: open.Statement, says: open.Says, backup: open.Backup, needs: int(life.Document.Approvers.Threshold)}
		for _, text := range life.Document.Approvers.Keys {
			key, err := govern.ParseKey(text)
			if err != nil {
				continue
			}
			print := key.Fingerprint()
			is := func(who string) bool { return who == print || strings.HasSuffix(who, "("+print+")") } // a comment stands before it
			switch {
			case slices.ContainsFunc(open.Signed, is):
				c.needs--
			case !slices.ContainsFunc(open.Rejected, is):
				name := key.Comment
				if name == "" {
					name = print
				}
				c.missing = append(c.missing, name)
			}
		}
		all = append(all, c)
	}
	return all
}

func (c *change) wait() wait {
	command := fmt.Sprintf("claviger policy approve %s --proposal %s --key YOUR_KEY", c.policy, c.statement)
	if c.backup {
		command = fmt.Sprintf("claviger policy registers %s --accept-all BACKUP --key YOUR_KEY", c.policy)
	}
	return wait{gradeAsks, fmt.Sprintf("A change to the policy %s needs %s.", c.policy, count(max(1, c.needs), "more signature", "more signatures")),
		"It can be signed by " + strings.Join(c.missing, " or ") + ".", c.says, "Read the change in the Policies view. To approve it:", command}
}
