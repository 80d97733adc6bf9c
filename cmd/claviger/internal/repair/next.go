package repair

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/internal/remedy"
)

// anyKey stands for a key that the command does not know.
const anyKey = "YOUR_KEY"

// connectionFlags returns the flags of this run that select the cluster, so that a printed command reaches the same one.
func connectionFlags(flags *pflag.FlagSet) (words []string) {
	flags.Visit(func(f *pflag.Flag) {
		if !slices.Contains([]string{"cluster", "sim", "endpoint", "min-epoch"}, f.Name) {
			return
		}
		value := f.Value.String()
		if list, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		words = append(words, "--"+f.Name, value)
	})
	return words
}

// commandText returns a command of claviger that can be pasted into a shell.
func commandText(words ...string) string {
	text := "claviger"
	for _, word := range words {
		text += " " + remedy.Word(word)
	}
	return text
}

func repeatFlag(flag string, values []string) (words []string) {
	for _, value := range values {
		words = append(words, flag, value)
	}
	return words
}

// repairCommand returns a line with 'claviger repair' for this policy and cluster.
func (c *command) repairCommand(flags ...string) string {
	policy := c.report.Name
	if c.report.NameTaken {
		policy = c.report.Policy.String()
	}
	return "\n  " + commandText(slices.Concat([]string{"repair", policy}, flags, c.report.connection)...)
}

// signerFlags returns the flags with which the person who runs this command begins a round of signatures.
func (c *command) signerFlags() []string {
	keys := c.keys
	if len(keys) == 0 {
		keys = []string{anyKey}
	}
	flags := slices.Concat(repeatFlag("--key", keys), repeatFlag("--journal", c.journals))
	if len(keys) < c.threshold {
		flags = append(flags, "--out", cmp.Or(c.out, "repair.json"))
	}
	return flags
}

func (c *command) beginRound(flag string) string {
	return c.repairCommand(append([]string{flag}, c.signerFlags()...)...)
}

// hasDecided reports whether this run contains a decision that the next approver must make too, and not merely paste.
func (c *command) hasDecided() bool {
	return c.answered || c.handoverUnsafe || len(c.repeat)+len(c.skip)+len(c.moves)+len(c.withoutJournals) > 0
}

// passOn says how the next approver continues with the file of --out. Missing is how many approvers are still needed.
func (c *command) passOn(missing int) string {
	if c.hasDecided() {
		return fmt.Sprintf("The next one runs the same command with their --key and --with %s, if they agree with your answers.", remedy.Path(c.out))
	}
	var flags []string
	if c.confirm {
		flags = append(flags, "--confirm")
	}
	if c.allStarted {
		flags = append(flags, "--all-started")
	}
	flags = append(flags, "--key", anyKey, "--with", c.out)
	if missing > 1 {
		flags = append(flags, "--out", c.out)
	}
	return fmt.Sprintf("Give %s to the next one, who runs:%s", remedy.Path(c.out), c.repairCommand(flags...))
}

// conclude says what has happened, and what comes next.
func (c *command) conclude(sawHolders bool) {
	r := &c.report
	done := slices.IndexFunc(append(slices.Clone(r.Steps), stepReport{}), func(s stepReport) bool { return !s.Done })
	switch {
	case done < len(r.Steps) && !c.signs():
		r.Next = "Nothing was signed, so nothing has changed. To sign these steps, run the command with --key and the same journals, and without --dry-run."
		return
	case done < len(r.Steps):
		r.Next = "More approvers must sign. " + c.passOn(r.Steps[done].Missing)
	case r.Unconfirmed:
		r.Next = c.beforeConfirmation()
	case len(r.Questions)+len(r.Tasks) > 0:
		r.Next = "Resolve the items above, and run the command again."
	case r.AwaitsAllStarted:
		r.Next = "The policy is confirmed, and workloads get their keys and secrets again.\n" +
			"One step is left. Only when every workload has started and used its keys since the recovery, run:" + c.beginRound("--all-started")
	case !sawHolders:
		r.Next = "No statement is missing. With an approver's --key and --dry-run, the command also checks secrets and refusals."
	default:
		r.Complete = true
		r.Next = "Nothing is left to sign. The cluster has everything that these journals record."
	}
	if done > 0 {
		r.Next = fmt.Sprintf("The cluster has applied %d of %d steps. %s", done, len(r.Steps), r.Next)
	}
}

func (c *command) beforeConfirmation() string {
	lacking := c.coverage.lacking()
	if lacking > 0 && c.report.File != "" {
		return "Other approvers' journals may have more lost statements. " + c.passOn(lacking)
	}
	text := "Start the workloads, so that every store updates its rollback register."
	if len(c.report.Tasks) > 0 || c.report.waitsForPeople() {
		text = "Resolve the items above. " + text
	}
	if lacking > 0 && len(c.keys) >= c.threshold {
		return text + fmt.Sprintf("\nThen run the command with --confirm. That needs --journal FILE for %d more of the approvers %s, "+
			"or --without-journal NAME for one who has no journal.", lacking, strings.Join(c.coverage.unread(), ", "))
	}
	if slices.ContainsFunc(c.report.Tasks, blocksSteps) || c.report.hasOpenQuestions() {
		return text + "\nThen run the command again, with --confirm once no step is left."
	}
	return text + "\nAfter that, confirm the policy:" + c.beginRound("--confirm")
}

// blocksSteps reports whether more steps may follow once a task is done.
func blocksSteps(t plan.Task) bool { return !t.ID.IsZero() && t.Kind != "secret" }
