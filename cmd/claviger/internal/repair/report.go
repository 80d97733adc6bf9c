package repair

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// report is the output of 'claviger repair'.
type report struct {
	Policy           api.ID         `json:"policy,omitzero"`
	Name             string         `json:"name,omitempty"`
	NameTaken        bool           `json:"name_taken,omitempty"`
	Journals         []string       `json:"journals"`
	Steps            []stepReport   `json:"steps"`
	Questions        []stepReport   `json:"questions"`
	Tasks            []history.Task `json:"todo"`
	Warnings         gate.Warnings  `json:"warnings"`
	Closed           bool           `json:"closed"`
	Unconfirmed      bool           `json:"unconfirmed"`
	UnopenedStores   uint64         `json:"unopened_stores"`
	UnreadJournals   []string       `json:"unread_journals"` // names of approvers
	UnreadWriters    []string       `json:"unread_writers"`  // names of writers whose journals were not read
	AwaitsAllStarted bool           `json:"awaits_all_started"`
	File             string         `json:"file,omitempty"`
	Complete         bool           `json:"complete"`
	Next             string         `json:"next"`

	advice         string // Next, without what has happened
	unopened       registers.Unopened
	connection     []string // flags that select the cluster
	seesEverything bool     // every statement is in a journal that was read
}

// reference returns the argument by which a command finds the policy.
func (r *report) reference() string {
	if r.NameTaken {
		return r.Policy.String()
	}
	return r.Name
}

// appliedSteps returns the number of leading steps that the cluster has applied.
func (r *report) appliedSteps() (done int) {
	for done < len(r.Steps) && r.Steps[done].Done {
		done++
	}
	return done
}

type stepReport struct {
	ID      api.ID        `json:"id,omitzero"`
	Kind    govern.Kind   `json:"kind"`
	Says    []string      `json:"says"`
	Ends    []gate.Ending `json:"ends,omitempty"` // the waiting proposals that the step ends
	Done    bool          `json:"done"`
	Missing int           `json:"missing,omitempty"` // the number of signatures still needed

	optional   bool // see history.Step
	endsRepair bool // this is the statement of --all-started
}

func describeSteps(steps []history.Step) []stepReport {
	list := []stepReport{}
	for _, step := range steps {
		says := gate.ExplainStep(&step.Statement, step.Before)
		if step.Note != "" {
			says = append(says, step.Note)
		}
		if !slices.Equal(step.Merged, []api.ID{step.ID}) {
			for _, id := range step.Merged {
				says = append(says, fmt.Sprintf("repeats the lost change with id %.*s", idDigits, id))
			}
		}
		ends := step.Kind == govern.MoveHolders && step.Holders == history.LostHolders
		if ends {
			says = []string{"declares that EVERY workload has started and used its keys since the recovery",
				"a key name that the cluster does not know then counts as new, and gets the newest version"}
		}
		list = append(list, stepReport{ID: step.ID, Kind: step.Kind, Says: says, optional: step.Optional, endsRepair: ends})
	}
	return list
}

func (s *stepReport) title() string {
	if s.endsRepair {
		return "all-started"
	}
	return string(s.Kind)
}

// askQuestions returns the plan. If the command is about to sign at a terminal, it first lets the approver answer the plan's
// questions, and plans again after each answer.
func (c *command) askQuestions(h *history.History) *history.Plan {
	if !c.s.InIsTerminal() || c.s.JSON || !c.shouldSign() {
		return h.Plan(c.options)
	}

	answers := bufio.NewScanner(c.s.In)
	asked := map[api.ID]bool{}
	for {
		p := h.Plan(c.options)
		at := slices.IndexFunc(p.Questions, func(q history.Step) bool {
			// Do not ask about a statement that is also a step, because skipping it would drop its revocations too.
			isStep := slices.ContainsFunc(p.Steps, func(s history.Step) bool { return s.ID == q.ID })
			tooEarly := q.Kind == govern.RetireKeys && !c.confirm
			return !asked[q.ID] && !isStep && !tooEarly
		})
		if at < 0 {
			return p
		}

		q := describeSteps(p.Questions)[at]
		writeItem(c.s.Err, "question", string(q.Kind), q.ID, q.Says)
		// With --all, the output above the question may be the plan of another policy.
		fmt.Fprintf(c.s.Err, "Type 'repeat' or 'skip' for this statement of %s, or press Enter to decide later: ", c.report.reference())
		answers.Scan()
		answer := strings.ToLower(strings.TrimSpace(answers.Text()))
		c.options.Repeat[q.ID] = answer == "repeat"
		c.options.Skip[q.ID] = answer == "skip"
		c.answered = true
		// Do not ask again after Enter or 'repeat'. A skipped question needs no mark, because it disappears from the plan. Any
		// other answer is not understood, so the question is asked again.
		asked[q.ID] = answer == "" || answer == "repeat"
	}
}

// showPlan prints the plan, so that the user sees it before anything is signed. With --json, the plan is part of the final report.
func (c *command) showPlan() error {
	if c.s.JSON {
		return nil
	}
	return c.s.Print(nil, func(w io.Writer) {
		c.report.writePlan(w)
		if c.all {
			fmt.Fprintln(w)
		}
	})
}

func (r *report) writePlan(w io.Writer) {
	table := cli.Rows{W: w}
	if r.Name != "" {
		table.Add("policy", "%s %s", r.Name, r.Policy)
	}
	if r.NameTaken {
		table.Add("", "another policy has taken this name: refer to this one by its id. It gets no certificates")
	}
	table.List("journals", r.Journals)
	for i, step := range r.Steps {
		writeItem(w, fmt.Sprint("step ", i+1), step.title(), step.ID, step.Says)
		for _, ending := range step.Ends {
			table.List("ends", ending.Describe())
		}
	}
	table.List("warning", r.Warnings.TextsBeyond(r.stepLines()))
	for _, q := range r.Questions {
		id := fmt.Sprintf("%.*s", idDigits, q.ID)
		writeItem(w, "question", string(q.Kind), q.ID, append(q.Says, "answer with --repeat "+id+" or --skip "+id))
	}
	for _, task := range r.Tasks {
		writeItem(w, "to do", task.Kind, task.ID, task.Says)
		if r.Closed && task.Kind == "secret" && len(task.UserFlags) > 0 { // only a write needs a file
			table.Add("", "a closed policy takes no values, so run this after the reopening:")
		}
		if len(task.Command) > 0 {
			table.Add("", "%s", commandText(slices.Concat(task.Command, task.UserFlags, r.connection)...))
		}
	}
	table.List("not seen", r.blindSpots())
}

func (r *report) stepLines() (lines []string) {
	for _, step := range r.Steps {
		lines = append(lines, step.Says...)
	}
	return lines
}

func isConfirmation(s stepReport) bool { return s.Kind == govern.ConfirmRegisters }

// warnInConfirmation adds warnings to the confirmation step, if there is one, about its effect on secrets that may be outdated,
// and on stores that were not opened.
func (r *report) warnInConfirmation() {
	if at := slices.IndexFunc(r.Steps, isConfirmation); at >= 0 {
		r.Steps[at].Says = slices.Concat(r.Steps[at].Says, r.writersWarning(), r.unopened.Warning())
		if r.unopened.Stores > 0 {
			r.Warnings.Addf(gate.WarnStoresUnopened, "%s", r.unopened.Warning()[0])
		}
	}
}

// writersWarning names the writers whose journals were not read.
func (r *report) writersWarning() []string {
	if len(r.UnreadWriters) == 0 {
		return nil
	}
	return []string{
		"the journals of these writers were not read: " + strings.Join(r.UnreadWriters, ", "),
		"a secret that one of them replaced or deleted in the lost entries RETURNS with its old value",
		"before you confirm, add each journal with --journal FILE, or let the writer repeat its changes",
	}
}

// blindSpots lists what the repair could not take into account.
func (r *report) blindSpots() (lines []string) {
	inProgress := r.Unconfirmed || r.AwaitsAllStarted || len(r.Steps) > 0
	if len(r.UnreadJournals) > 0 && !r.seesEverything && inProgress {
		lines = append(lines, "the journals of "+strings.Join(r.UnreadJournals, ", ")+", which may have more lost statements")
	}
	// A confirmation step already mentions the writers and the unopened stores in its warning.
	confirms := slices.ContainsFunc(r.Steps, isConfirmation)
	repeatsStatements := slices.ContainsFunc(r.Steps, func(s stepReport) bool { return !s.ID.IsZero() })
	if (r.Unconfirmed || repeatsStatements) && !confirms {
		lines = append(lines, r.writersWarning()...)
	}
	if r.UnopenedStores > 0 && !confirms {
		lines = append(lines, r.unopened.Summary())
	}
	if r.AwaitsAllStarted && !slices.ContainsFunc(r.Steps, func(s stepReport) bool { return s.endsRepair }) {
		lines = append(lines, "workloads that have not started since the recovery; --all-started declares that there are none")
	}
	return lines
}

func writeItem(w io.Writer, label, title string, id api.ID, says []string) {
	if !id.IsZero() {
		title += fmt.Sprintf(", id %.*s", idDigits, id)
	}
	cli.Rows{W: w}.List(label, append([]string{title}, says...))
}

func (r *report) writeResult(w io.Writer) { fmt.Fprintf(w, "\n%s\n", r.Next) }

// blocksConfirmation reports whether an open task or question prevents the confirmation.
func (r *report) blocksConfirmation() bool {
	return r.hasOpenQuestions() || slices.ContainsFunc(r.Tasks, isRequired)
}

// hasOpenQuestions reports whether a question is unanswered. A retirement does not count, because it can follow the confirmation.
func (r *report) hasOpenQuestions() bool {
	return slices.ContainsFunc(r.Questions, func(q stepReport) bool { return q.Kind != govern.RetireKeys && !q.optional })
}
