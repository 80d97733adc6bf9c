package repair

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// report is the output, for people and as JSON.
type report struct {
	Policy         api.ID       `json:"policy,omitzero"`
	Name           string       `json:"name,omitempty"`
	NameTaken      bool         `json:"name_taken,omitempty"`
	Journals       []string     `json:"journals"`
	Steps          []stepReport `json:"steps"`
	Questions      []stepReport `json:"questions"`
	Tasks          []plan.Task  `json:"todo"`
	Unconfirmed    bool         `json:"unconfirmed"`
	UnopenedStores uint64       `json:"unopened_stores"`
	File           string       `json:"file,omitempty"`
	Complete       bool         `json:"complete"`
	Next           string       `json:"next"`
}

type stepReport struct {
	ID      api.ID      `json:"id,omitzero"`
	Kind    govern.Kind `json:"kind"`
	Says    []string    `json:"says"`
	Done    bool        `json:"done"`
	Missing int         `json:"missing,omitempty"` // signatures
}

func describeSteps(steps []plan.Step) []stepReport {
	list := []stepReport{}
	for _, step := range steps {
		says := policy.ExplainStep(&step.Statement, step.Before)
		if step.Note != "" {
			says = append(says, step.Note)
		}
		list = append(list, stepReport{ID: step.ID, Kind: step.Kind, Says: says})
	}
	return list
}

// askQuestions returns the plan, after the approver has answered its questions at a terminal.
func (c *command) askQuestions(h *plan.History) *plan.Plan {
	if in, ok := c.s.In.(*os.File); !ok || !term.IsTerminal(int(in.Fd())) || c.s.JSON || !c.signs() {
		return h.Plan(c.options)
	}
	answers, asked := bufio.NewScanner(c.s.In), map[api.ID]bool{}
	for {
		p := h.Plan(c.options)
		at := slices.IndexFunc(p.Questions, func(q plan.Step) bool {
			isStep := slices.ContainsFunc(p.Steps, func(s plan.Step) bool { return s.ID == q.ID }) // a skip would also drop its revocations
			return !asked[q.ID] && !isStep && (q.Kind != govern.RetireKeys || c.confirm)
		})
		if at < 0 {
			return p
		}
		q := describeSteps(p.Questions)[at]
		writeItem(c.s.Err, "question", string(q.Kind), q.ID, q.Says)
		fmt.Fprint(c.s.Err, "Type 'repeat' or 'skip', or press Enter to decide later: ")
		answers.Scan()
		answer := strings.ToLower(strings.TrimSpace(answers.Text()))
		c.options.Repeat[q.ID], c.options.Skip[q.ID] = answer == "repeat", answer == "skip"
		asked[q.ID] = answer == "" || answer == "repeat"
	}
}

// showPlan prints everything before the first statement is signed.
func (c *command) showPlan() error {
	if c.s.JSON {
		return nil
	}
	return c.s.Print(nil, c.report.writePlan)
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
		writeItem(w, fmt.Sprint("step ", i+1), string(step.Kind), step.ID, step.Says)
	}
	for _, q := range r.Questions {
		writeItem(w, "question", string(q.Kind), q.ID, append(q.Says, fmt.Sprintf("answer with --repeat %.*s or --skip %.[1]*s", idDigits, q.ID)))
	}
	for _, task := range r.Tasks {
		writeItem(w, "to do", task.Kind, task.ID, task.Says)
		words := []string{"claviger"}
		for _, word := range task.Command {
			words = append(words, remedy.Word(word))
		}
		if len(words) > 1 {
			table.Add("", "%s", strings.Join(words, " "))
		}
	}
	if r.UnopenedStores > 0 {
		table.Add("stores", "%d not opened since the recovery, or unchanged since the recovered state", r.UnopenedStores)
	}
}

func writeItem(w io.Writer, label, title string, id api.ID, says []string) {
	if !id.IsZero() {
		title += fmt.Sprintf(", id %.*s", idDigits, id)
	}
	cli.Rows{W: w}.List(label, append([]string{title}, says...))
}

func (r *report) writeResult(w io.Writer) { fmt.Fprintf(w, "\n%s\n", r.Next) }

// waitsForPeople reports whether a task or a question prevents the confirmation.
func (r *report) waitsForPeople() bool {
	return slices.ContainsFunc(r.Tasks, func(t plan.Task) bool { return !t.ID.IsZero() }) ||
		slices.ContainsFunc(r.Questions, func(q stepReport) bool { return q.Kind != govern.RetireKeys })
}

// conclude says what has happened, and what comes next.
func (r *report) conclude(signed, sawHolders bool) {
	done := slices.IndexFunc(append(slices.Clone(r.Steps), stepReport{}), func(s stepReport) bool { return !s.Done })
	if done > 0 {
		r.Next = fmt.Sprintf("The cluster has applied %d of %d steps. ", done, len(r.Steps))
	}
	switch {
	case done < len(r.Steps) && !signed:
		r.Next = "Nothing was signed, so nothing has changed. To sign these steps, run the command with --key and the same journals, and without --dry-run."
	case done < len(r.Steps):
		r.Next += fmt.Sprintf("More approvers must sign. The next one runs the same command with their --key and --with %s.", remedy.Path(r.File))
	case r.waitsForPeople() && r.Unconfirmed:
		r.Next += "Resolve the items above and start the workloads. Then run the command again, with --confirm once no step is left."
	case r.Unconfirmed:
		r.Next += "Start the workloads, so that every store opens once. Then run the command with --confirm."
	case len(r.Questions)+len(r.Tasks) > 0:
		r.Next += "Resolve the items above, and run the command again."
	case !sawHolders:
		r.Next += "No statement is missing. With an approver's --key and --dry-run, the command also checks secrets and refusals."
	default:
		r.Complete, r.Next = true, r.Next+"The cluster has everything that these journals record."
	}
}
