package repair

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// keyPlaceholder appears in a suggested command in place of a key file that is not known.
const keyPlaceholder = "YOUR_KEY"

// adviceOnSkippedSteps is for an approver who was absent when the others answered. Only their journals have the answers.
const adviceOnSkippedSteps = "If their plan lacks one of your steps, they have skipped that statement earlier, " +
	"and you must agree: either they add --repeat with its id, or you add --skip."

// connectionFlags returns the flags of this run that select the cluster, so that a printed command reaches the same one.
func connectionFlags(cluster *connect.Flags, flags *pflag.FlagSet) (words []string) {
	if cluster.Selected() != "" {
		words = []string{"--cluster", cluster.ClusterFile()} // see connect.Flags.SameCluster
	}
	flags.Visit(func(f *pflag.Flag) {
		if !slices.Contains([]string{"sim", "endpoint", "min-epoch"}, f.Name) {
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

// commandText returns a claviger command line, quoted so that it can be pasted into a shell.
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

// repairCommand returns a 'claviger repair' command for the same policies and cluster, on an indented line of its own.
func (c *command) repairCommand(flags ...string) string {
	policy := c.report.reference()
	if c.all {
		policy = "--all"
	}
	return "\n  " + commandText(slices.Concat([]string{"repair", policy}, flags, c.report.connection)...)
}

// keyFlags returns the current user's --key flags, or one with a placeholder.
func (c *command) keyFlags() []string {
	if len(c.keys) == 0 {
		return []string{"--key", keyPlaceholder}
	}
	return repeatFlag("--key", c.keys)
}

// needsOtherSigners reports whether the keys of keyFlags are fewer than the policy's threshold.
func (c *command) needsOtherSigners() bool { return max(len(c.keys), 1) < c.threshold }

// signerFlags returns the flags with which the current user would begin a new round of signatures.
func (c *command) signerFlags(out string) []string {
	flags := slices.Concat(c.keyFlags(), repeatFlag("--journal", c.journals))
	// The confirmation must see every journal of this run. Those that an earlier signer has read are only in the files of --with.
	if c.report.Unconfirmed {
		flags = append(flags, repeatFlag("--with", c.with)...)
	}
	if c.needsOtherSigners() {
		flags = append(flags, "--out", out)
	}
	return flags
}

func (c *command) nextOutFile() string { return cmp.Or(c.out, "repair.json") }

// policySignerFlags is like signerFlags, for a command about this policy alone. That must not overwrite the file of --all.
func (c *command) policySignerFlags() []string {
	if c.all {
		return c.signerFlags(strings.ReplaceAll(c.report.reference(), "/", "+") + ".repair.json")
	}
	return c.signerFlags(c.nextOutFile())
}

// aloneCommand returns the command with which the current user would begin a round for this policy alone, also in a run with --all.
func (c *command) aloneCommand(flags ...string) string {
	return commandText(slices.Concat([]string{"repair", c.report.reference()}, flags, c.policySignerFlags(), c.report.connection)...)
}

// journalFlagsOf returns those of the user's --journal flags whose files have entries about a policy.
func (c *command) journalFlagsOf(policy api.ID) (flags []string) {
	for _, file := range c.journalFiles {
		hasPolicy := slices.ContainsFunc(file.entries, func(e journal.Entry) bool { return e.Policy == policy })
		if hasPolicy && slices.Contains(c.journals, file.path) {
			flags = append(flags, "--journal", file.path)
		}
	}
	return flags
}

// addSignersToSecretTasks completes the commands that repeat lost writes of secrets. The threshold must be known.
func (c *command) addSignersToSecretTasks() {
	prefix := ""
	if c.all { // two policies can have secrets of the same name
		prefix = c.report.reference() + "/"
	}
	for i := range c.report.Tasks {
		task := &c.report.Tasks[i]
		if task.Kind != "secret" {
			continue
		}
		task.UserFlags = append(task.UserFlags, c.keyFlags()...)
		if c.needsOtherSigners() {
			task.UserFlags = append(task.UserFlags, "--out", requestFile(prefix+task.Name))
		}
	}
}

// requestFile returns a different file name for each secret. No secret's name contains '+' or "//". A name with capital letters also
// gets a checksum, because the file system may ignore case.
func requestFile(secret string) string {
	file := strings.ReplaceAll(secret, "/", "+")
	if secret != strings.ToLower(secret) {
		file += fmt.Sprintf("++%08x", crc32.ChecksumIEEE([]byte(secret)))
	}
	return file + ".request"
}

// roundCommand returns the command with which the current user would begin the round of --confirm or of --all-started.
func (c *command) roundCommand(flag string) string {
	return c.repairCommand(append([]string{flag}, c.signerFlags(c.nextOutFile())...)...)
}

// hasDecided reports whether the user has made a decision in this run. The next approver must then make that decision too,
// and must not merely paste a command that contains it.
func (c *command) hasDecided() bool {
	if c.answered || c.handoverUnsafe {
		return true
	}
	return len(c.repeat) > 0 || len(c.skip) > 0 || len(c.moves) > 0 || len(c.withoutJournals) > 0
}

// handOffAdvice explains how the next approver continues with the --out file.
func (c *command) handOffAdvice(approversNeeded int) string {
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
	flags = append(flags, "--key", keyPlaceholder, "--with", c.out)
	// Only the last signer's journal shows that a statement was applied. Among many policies, the next approver is likely to add one.
	mayAddSteps := c.all && !c.confirm && !c.allStarted
	if approversNeeded > 1 || mayAddSteps {
		flags = append(flags, "--out", c.out)
	}
	return fmt.Sprintf("Give %s to the next one, who runs:%s", remedy.Path(c.out), c.repairCommand(flags...))
}

// setNextAction sets the report's closing text, which says what has happened and what to do next. sawHolders is false if the
// command could not check the workloads that use the policy's keys.
func (c *command) setNextAction(sawHolders bool) {
	r := &c.report
	done := r.appliedSteps()
	stepsRemain := done < len(r.Steps)

	switch {
	case stepsRemain && !c.shouldSign():
		r.Next = "Nothing was signed, so nothing has changed. To sign these steps, run the command with --key and the same journals, and without --dry-run."
	case stepsRemain:
		r.Next = "More approvers must sign. "
		mayHaveBeenRepaired := !r.Unconfirmed && c.options.Usage != nil // a policy that is still lost has no usage
		othersMayHaveAnswered := mayHaveBeenRepaired || len(c.with) > 0
		if othersMayHaveAnswered && !r.Steps[done].ID.IsZero() {
			r.Next += adviceOnSkippedSteps + "\n"
		}
		r.Next += c.handOffAdvice(r.Steps[done].Missing)
	case r.Closed:
		r.Next = c.policyArticle() + " policy stays CLOSED. " + c.adviceBeforeReopening()
	case r.Unconfirmed:
		r.Next = c.adviceBeforeConfirmation()
		if done > 0 && r.Steps[done-1].Kind == govern.Reopen && c.confirm {
			r.Next = "The policy was closed, so it was only REOPENED, and is not confirmed. " + r.Next
		}
	case len(r.Questions) > 0 || len(r.Tasks) > 0:
		r.Next = "Resolve the items above, and run the command again."
	case r.AwaitsAllStarted:
		r.Next = c.policyArticle() + " policy is confirmed, and workloads can read secrets and seal again.\n" +
			"Ask an operator to take a new snapshot, because the one from the restore lacks this repair.\n" +
			"One step is left. Only when every workload has started and used its keys since the recovery, run:" + c.roundCommand("--all-started")
	case !sawHolders:
		r.Next = "No statement is missing. With an approver's --key and --dry-run, the command also checks secrets and refusals."
	default:
		r.Complete = true
		r.Next = "Nothing is left to sign. The cluster has everything that these journals record."
	}
	r.advice = r.Next
	if done > 0 {
		r.Next = fmt.Sprintf("The cluster has applied %d of %d steps. %s", done, len(r.Steps), r.Next)
	}
}

// policyArticle returns the word before "policy" in advice.
func (c *command) policyArticle() string {
	if c.all {
		return "Each"
	}
	return "The"
}

// adviceBeforeReopening says what the reopening still needs, once every planned step has been applied.
func (c *command) adviceBeforeReopening() string {
	hasQuestions := c.report.hasOpenQuestions() || slices.ContainsFunc(c.report.Tasks, blocksReopening)
	canAskOthers := c.report.File != "" && len(c.report.UnreadJournals) > 0
	lacking := c.coverage.Lacking
	short := fmt.Sprintf("Other approvers' journals may have more lost statements. These approvers' journals were not read: %s.\n",
		strings.Join(c.report.UnreadJournals, ", "))
	switch {
	case lacking > 0 && canAskOthers:
		return short + c.handOffAdvice(lacking+1) + "\nIf no other approver can run it: " + c.adviceOnJournals()
	case hasQuestions && canAskOthers && c.all:
		return "Other approvers' journals may settle the questions above. " + c.handOffAdvice(len(c.report.UnreadJournals))
	case hasQuestions:
		return "Resolve the items above, and run the command again."
	case lacking > 0 && !c.needsOtherSigners():
		return short + c.adviceOnJournals()
	}
	return "Its approvers reopen it with:" + c.repairCommand(c.signerFlags(c.nextOutFile())...)
}

func blocksReopening(t history.Task) bool { return t.Kind == "document" || t.Kind == "removal" }

// adviceBeforeConfirmation says how to get to --confirm, once every planned step has been applied.
func (c *command) adviceBeforeConfirmation() string {
	journalsNeeded := c.coverage.Lacking
	wroteOutFile := c.report.File != ""
	if journalsNeeded > 0 && wroteOutFile {
		approversNeeded := journalsNeeded // each approver who gets the file adds one journal
		const format = "Other approvers' journals may have more lost statements: %d more must be read, of the approvers %s.\n" +
			"One who is away can send theirs, for --journal. If you can obtain no further journal, resolve any items above, " +
			"start the workloads, and repeat your command with --confirm.\nOtherwise: %s"
		unread := strings.Join(c.report.UnreadJournals, ", ")
		return fmt.Sprintf(format, journalsNeeded, unread, c.handOffAdvice(approversNeeded))
	}
	othersMayKnow := c.report.hasOpenQuestions() && len(c.report.UnreadJournals) > 0
	if c.all && wroteOutFile && othersMayKnow {
		return "Other approvers' journals may settle the questions above. " + c.handOffAdvice(len(c.report.UnreadJournals))
	}
	text := "Start the workloads, so that every store updates its rollback register."
	hasOpenItems := len(c.report.Tasks) > 0 || c.report.hasOpenQuestions()
	if hasOpenItems {
		text = "Resolve the items above. " + text
	}

	signsAlone := len(c.keys) >= c.threshold // so no other approver will add a journal
	if journalsNeeded > 0 && signsAlone {
		return text + fmt.Sprintf("\nThen run the command with --confirm. That needs --journal FILE for %d more of the approvers %s. "+
			"If you cannot obtain them, its refusal explains how to go on.", journalsNeeded, strings.Join(c.report.UnreadJournals, ", "))
	}
	moreStepsMayFollow := slices.ContainsFunc(c.report.Tasks, mayLeadToSteps) || c.report.hasOpenQuestions()
	if moreStepsMayFollow {
		return text + "\nThen run the command again, with --confirm once no step is left."
	}
	return text + "\nAfter that, confirm " + strings.ToLower(c.policyArticle()) + " policy:" + c.roundCommand("--confirm")
}

// mayLeadToSteps reports whether more steps may follow once a task is done.
func mayLeadToSteps(t history.Task) bool { return isRequired(t) && t.Kind != "secret" }

// isRequired reports whether a task must be done or skipped before the confirmation. A task without an ID is only advice.
func isRequired(t history.Task) bool { return !t.ID.IsZero() }
