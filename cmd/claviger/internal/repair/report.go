package repair

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// report is the output for one policy.
type report struct {
	Policy           api.ID         `json:"policy"`
	Name             string         `json:"name"`
	NameTaken        bool           `json:"name_taken,omitempty"`
	Steps            []stepReport   `json:"steps"`
	Questions        []stepReport   `json:"questions"`
	Tasks            []history.Task `json:"todo"`
	Warnings         gate.Warnings  `json:"warnings"`
	Closed           bool           `json:"closed"`
	Unconfirmed      bool           `json:"unconfirmed"`
	WaitsFor         []string       `json:"waits_for"` // names of the approvers who have not signed what is missing
	WaitsForWriters  []string       `json:"waits_for_writers"`
	AwaitsAllStarted bool           `json:"awaits_all_started,omitempty"` // known only for a named policy
	Complete         bool           `json:"complete"`
	Error            string         `json:"error,omitempty"`
	Next             string         `json:"next"`

	err error
}

// newReport returns a report whose lists are not nil, so that they appear as [] in JSON.
func newReport(id api.ID, name string) *report {
	return &report{
		Policy: id, Name: name, Steps: []stepReport{}, Questions: []stepReport{}, Tasks: []history.Task{}, Warnings: gate.Warnings{},
		WaitsFor: []string{}, WaitsForWriters: []string{},
	}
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
		if d := step.Statement.Document; d != nil {
			says = append(says, admin.DescribeWeaknesses(d)...)
		}
		if step.Note != "" {
			says = append(says, step.Note)
		}
		if step.Doubt != nil {
			says = append(says, explainDoubt(step.Doubt)...)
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

// explainDoubt says who has signed an uncertain statement, and what the answers do.
func explainDoubt(d *history.Doubt) (lines []string) {
	if len(d.Signers) > 0 {
		names := namesOf(parseKeys(d.Signers))
		slices.Sort(names)
		lines = append(lines, "signed by "+cli.OneLine(strings.Join(names, ", ")))
	}
	if !d.Recorded.IsZero() {
		lines = append(lines, "recorded in a journal on "+d.Recorded.UTC().Format("2006-01-02 at 15:04 UTC"))
	}
	if d.OnlyRevokes {
		return append(lines, "repeating it is safe, because it only takes access away; skipping it LETS THE REVOKED BUILDS BACK IN")
	}
	return append(lines, "repeating it signs it again; skipping it leaves the policy without it")
}

func (s *stepReport) title() string {
	if s.endsRepair {
		return "all-started"
	}
	return string(s.Kind)
}

// askQuestions returns the plan. At a terminal, it first lets an approver answer the plan's questions, and plans again after each.
func (r *policyRepair) askQuestions(ctx context.Context) *history.Plan {
	mayAnswer := r.isAttended() && (!r.history.Exists || slices.ContainsFunc(r.signers, r.isApprover))
	for {
		p := r.history.Plan(r.options)
		at := slices.IndexFunc(p.Questions, func(q history.Step) bool {
			// Do not ask about a statement that is also a step, because skipping it would drop its revocations too.
			isStep := slices.ContainsFunc(p.Steps, func(s history.Step) bool { return s.ID == q.ID })
			tooEarly := q.Kind == govern.RetireKeys && r.Unconfirmed
			return !r.deferred[q.ID] && r.typed[q.ID] == "" && !isStep && !tooEarly
		})
		if at < 0 || !mayAnswer {
			return p
		}

		q := describeSteps(p.Questions)[at]
		writeItem(r.s.Err, "question", string(q.Kind), q.ID, q.Says)
		question := "Type 'repeat' or 'skip' for this statement of " + r.reference() + ", or press Enter to decide later"
		switch answer := strings.ToLower(r.s.Ask(ctx, question)); answer {
		case "repeat", "skip":
			r.typed[q.ID] = answer
			r.options.Repeat[q.ID], r.options.Skip[q.ID] = answer == "repeat", answer == "skip"
		case "":
			r.deferred[q.ID] = true
		}
	}
}

// show prints a paragraph, unless an earlier pass has printed it. With --json, everything is part of the result.
func (c *session) show(text string) {
	if text != "" && !c.shown[text] && !c.s.JSON {
		c.shown[text] = true
		_ = c.s.Print(nil, func(w io.Writer) { fmt.Fprintf(w, "%s\n\n", strings.TrimRight(text, "\n")) }) // only JSON can fail
	}
}

// showPlans prints the plans, so that the user sees them before anything is signed. A policy of which nothing is lost gets one line.
func (p *pass) showPlans(repairs []*policyRepair) {
	var text strings.Builder
	table := cli.Rows{W: &text}
	table.List("journals", p.result.Journals)
	p.writeTasks(&text, p.result.Tasks)
	p.show(text.String())

	var unchanged []string
	for _, r := range repairs {
		switch {
		case r.isLeftOut || r.document == nil:
		case r.isNamed() || len(r.Steps)+len(r.Questions)+len(r.Tasks)+len(r.Warnings) > 0:
			r.showPlan()
		case r.hasNewToSign() || (r.Unconfirmed && !p.shouldSign()):
			changed := r.history.Policy.Steps[len(r.history.Policy.Steps)-1].Time.Format(time.DateOnly)
			unchanged = append(unchanged, fmt.Sprintf("%s: %s, threshold %d of %d, last changed on %s", r.Name,
				describeBuilds(r.document), r.document.Approvers.Threshold, len(r.document.Approvers.Keys), changed))
		}
	}
	if len(unchanged) == 0 {
		return
	}
	scope := "as far as your key's journal shows; another approver's may have more"
	if len(p.signers) != 1 || len(p.result.Journals) > 1 {
		scope = "as far as these journals show; another approver's may have more"
	}
	text.Reset()
	table.List("nothing lost", append([]string{scope}, unchanged...))
	p.show(text.String())
}

// describeBuilds counts the allowed builds, and names them if they are few.
func describeBuilds(d *govern.Document) string {
	const maxNames = 4
	count := cli.Count(len(d.Allow), "build")
	if len(d.Allow) == 0 || len(d.Allow) > maxNames {
		return count
	}
	var labels []string
	for _, entry := range d.Allow {
		labels = append(labels, buildmatch.Label(entry))
	}
	return fmt.Sprintf("%s (%s)", count, strings.Join(labels, ", "))
}

func (r *policyRepair) showPlan() {
	var text strings.Builder
	table := cli.Rows{W: &text}
	table.Add("policy", "%s %s", r.Name, r.Policy)
	if r.NameTaken {
		table.Add("", "another policy has taken this name: refer to this one by its id. It gets no certificates")
	}
	var stepLines []string
	for i, step := range r.Steps {
		writeItem(&text, fmt.Sprint("step ", i+1), step.title(), step.ID, step.Says)
		for _, ending := range step.Ends {
			table.List("ends", ending.Describe())
		}
		stepLines = append(stepLines, step.Says...)
	}
	if r.Closed && r.current != nil {
		table.List("reopening", gate.ExplainStep(&govern.Statement{Kind: govern.Reopen}, r.document))
	}
	table.List("warning", r.Warnings.TextsBeyond(stepLines))
	for _, q := range r.Questions {
		repeat := "--repeat " + shortID(q.ID)
		if q.Kind == govern.RetireKeys {
			repeat += " --lose-data-unsafe"
		}
		writeItem(&text, "question", string(q.Kind), q.ID, append(q.Says, "answer with "+repeat+" or --skip "+shortID(q.ID)))
	}
	r.writeTasks(&text, r.Tasks)
	r.show(text.String())
}

func (f *flags) writeTasks(w io.Writer, tasks []history.Task) {
	for _, task := range tasks {
		writeItem(w, "to do", task.Kind, task.ID, task.Says)
		if len(task.Command) > 0 {
			cli.Rows{W: w}.Add("", "%s", commandText(slices.Concat(task.Command, task.UserFlags, f.connection)...))
		}
	}
}

func writeItem(w io.Writer, label, title string, id api.ID, says []string) {
	if !id.IsZero() {
		title += fmt.Sprintf(", id %.*s", idDigits, id)
	}
	cli.Rows{W: w}.List(label, append([]string{title}, says...))
}

// isUnfinished reports whether an open task or question prevents the confirmation. A task without an ID is only advice.
func (r *report) isUnfinished() bool {
	return r.hasOpenQuestions() || slices.ContainsFunc(r.Tasks, func(t history.Task) bool { return !t.ID.IsZero() })
}

// hasOpenQuestions reports whether a question is unanswered. A retirement does not count, because it can follow the confirmation.
func (r *report) hasOpenQuestions() bool {
	return slices.ContainsFunc(r.Questions, func(q stepReport) bool { return q.Kind != govern.RetireKeys && !q.optional })
}
