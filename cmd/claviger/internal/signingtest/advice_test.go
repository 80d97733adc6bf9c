//go:build unix

package signingtest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

const repairFile = "repair.json"

var (
	// A complete command ends its line. One in quotes is only mentioned.
	commandLine  = regexp.MustCompile(`(?m)(?:^|\s)claviger ((?:policy|key|secret|repair) .*)$`)
	errorPrefix  = regexp.MustCompile(`(?m)^claviger [a-z]+(?: [a-z]+)?: `)
	shellWord    = regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)
	questionLine = regexp.MustCompile(`--repeat ([0-9a-f]{8,})`)
	listedStep   = regexp.MustCompile(`(?m)^step \d+ +[a-z-]+, id (\w+)`)
	removalTask  = regexp.MustCompile(`to do +removal`)
	refusedStep  = regexp.MustCompile(`(?:skip this step with --skip|to do +document, id) (\w+)`)
)

// printedCommands returns the commands that an output suggests, without their --key.
func printedCommands(output string) (commands [][]string) {
	if strings.HasPrefix(output, "{") {
		return nil
	}
	for _, match := range commandLine.FindAllStringSubmatch(errorPrefix.ReplaceAllString(output, ""), -1) {
		var args []string
		words := shellWord.FindAllString(match[1], -1)
		for i, word := range words {
			isKey := word == "--key" || (i > 0 && words[i-1] == "--key")
			if !isKey {
				args = append(args, strings.Trim(word, `'"`))
			}
		}
		commands = append(commands, args)
	}
	return commands
}

// findCommand returns a printed command that has one of the texts, which are in the order of preference.
func findCommand(output string, texts ...string) []string {
	for _, text := range texts {
		for _, args := range printedCommands(output) {
			if strings.Contains(strings.Join(args, " "), text) {
				return args
			}
		}
	}
	return nil
}

// runPrinted runs a printed command as the first signer. The others approve it, if it writes a secret.
func (w *world) runPrinted(args, signers []string) {
	w.noteEvent("a printed command", true)
	if args[0] != "secret" {
		w.runAs(signers[0], args...)
		return
	}
	file := w.newValueFile() // a deletion has a number too
	if at := slices.Index(args, "FILE"); at >= 0 {
		args[at] = file
	}
	w.signSecret(args, signers)
}

// followLastAdvice runs one of the commands that were printed last, as the step's signer or else as their reader.
func (w *world) followLastAdvice(s step) {
	if commands := printedCommands(w.advised.text); len(commands) > 0 {
		w.runPrinted(commands[s.number("pick", 0)%len(commands)], append(s.list("by"), w.advised.signer()))
	}
}

// meeting is a repair by some people, who pass one file on and agree on their answers.
type meeting struct {
	*world
	step    step
	people  []string
	answers []string          // flags
	outputs map[string]string // of each person's last run
}

func (w *world) newMeeting(s step, people []string) *meeting {
	return &meeting{world: w, step: s, people: people, outputs: map[string]string{}}
}

// runRepair runs the guide's command.
func (m *meeting) runRepair(signer string, flags ...string) result {
	args := []string{"repair", m.model.name, "--out", repairFile}
	isAlone := len(m.models) == 1 || m.step.verb() == "repair" // a meeting follows the advice about one policy
	if m.step.has("all") && isAlone && !slices.Contains(flags, "--without-journal") {
		args[1] = "--all"
	}
	if fileExists(repairFile) {
		args = append(args, "--with", repairFile)
	}
	for _, name := range m.step.list("journals") {
		if fileExists(name + ".journal") {
			args = append(args, "--journal", name+".journal")
		}
	}
	r := m.runAs(signer, slices.Concat(args, m.answers, flags)...)
	m.outputs[signer] = r.text
	return r
}

// playRepairRound lets each signer run one command. Nobody answers a question.
func (w *world) playRepairRound(s step) {
	var flags []string
	if round := s.option("round"); round != "" {
		flags = []string{"--" + round}
	}
	m := w.newMeeting(s, s.list("by"))
	for _, signer := range m.people {
		m.runRepair(signer, flags...)
	}
}

// answerQuestions decides as the option "answer" says. By default, people repeat what had taken effect, apart from
// a retirement.
func (m *meeting) answerQuestions(output string) {
	for _, id := range without(m.skipped, m.answers) { // those who were absent learn what the others have decided
		if strings.Contains(output, "id "+id) {
			m.answers = append(m.answers, "--skip", id)
		}
	}
	for _, match := range questionLine.FindAllStringSubmatch(output, -1) {
		id := match[1]
		if slices.Contains(m.answers, id) {
			continue
		}
		answer := "--skip"
		if st := m.model.findStatement(id); st != nil && st.Kind != "retire-keys" {
			choice := m.step.option("answer")
			if choice == "repeat" || (choice == "" && st.appliedAt > 0) {
				answer = "--repeat"
			}
		}
		m.answers = append(m.answers, answer, id)
		m.noteEvent("a question", true)
	}
	for _, match := range refusedStep.FindAllStringSubmatch(output, -1) {
		if at := slices.Index(m.answers, match[1]); at >= 0 {
			m.answers = slices.Delete(m.answers, at-1, at+1)
		}
		m.answers = append(m.answers, "--skip", match[1])
	}
}

func (m *meeting) presentApprovers() []string {
	return without(m.people, without(m.people, m.model.approvers()))
}

// followTasks does what an output asks for before the repair can go on. It reports whether there was anything.
func (m *meeting) followTasks(r result) bool {
	isStopped := !r.ok || (removalTask.MatchString(r.text) && !questionLine.MatchString(r.text))
	if reject := findCommand(r.text, "policy reject"); reject != nil && isStopped {
		m.runPrinted(reject, []string{r.signer()})
		return true
	}
	write := findCommand(r.text, "secret put", "secret delete")
	if write != nil && len(m.presentApprovers()) > 0 && !awaitsSigners(r) {
		m.runPrinted(write, m.presentApprovers())
	}
	return write != nil
}

func awaitsSigners(r result) bool { return strings.Contains(r.text, "More approvers must sign") }

// repeatLostStatements passes the file around until nobody has anything left to do.
func (m *meeting) repeatLostStatements() {
	const maxPasses = 6
	done := map[string]bool{}
	for pass := range maxPasses {
		for _, signer := range m.people {
			if done[signer] {
				continue
			}
			r := m.runRepair(signer)
			hadTasks := m.followTasks(r)
			if awaitsSigners(r) {
				clear(done)
				continue
			}
			mustSucceed := slices.Contains(m.model.approvers(), signer)
			needsAnswer := questionLine.MatchString(r.text) || refusedStep.MatchString(r.text)
			done[signer] = (r.ok || !mustSucceed) && !hadTasks && !needsAnswer
		}
		for _, signer := range m.people {
			hasReadAllJournals := pass > 0 || signer == lastOf(m.people)
			if hasReadAllJournals {
				m.answerQuestions(m.outputs[signer])
			}
		}
	}
}

// signRound collects signatures for --confirm or --all-started.
func (m *meeting) signRound(flag string) {
	for _, signer := range m.presentApprovers() {
		r := m.runRepair(signer, flag)
		if !r.ok && m.followTasks(r) {
			r = m.runRepair(signer, flag)
		}
		if !r.ok && strings.Contains(r.text, "--without-journal") {
			r = m.runRepair(signer, append(m.waiveJournals(r.text), flag)...)
		}
		if r.ok && !awaitsSigners(r) {
			return
		}
	}
}

func (m *meeting) waiveJournals(output string) (flags []string) {
	_, unread, _ := strings.Cut(output, "approvers' journals were not read:")
	unread, _, _ = strings.Cut(unread, "\n")
	for _, name := range approverNames {
		if strings.Contains(unread, name) {
			flags = append(flags, "--without-journal", name)
		}
	}
	return flags
}

// repairPolicy goes through all rounds, and reports whether the policy is confirmed.
func (m *meeting) repairPolicy() bool {
	if len(m.models) > 1 { // it may be about the other policy
		check(os.RemoveAll(repairFile))
	}
	for range 3 { // --confirm may be refused, or may only reopen the policy
		m.repeatLostStatements()
		if !m.isConfirmed() {
			m.signRound("--confirm")
		}
		if !m.isConfirmed() && m.hasNoJournal() {
			m.confirmWithoutJournal()
		}
		if m.isConfirmed() {
			m.model.repairers = m.presentApprovers()
			if m.step.has("started") {
				m.signRound("--all-started")
			}
			return true
		}
	}
	return false
}

func (m *meeting) hasNoJournal() bool {
	return !slices.ContainsFunc(m.people, func(name string) bool { return !strings.Contains(m.outputs[name], "If no journal is left") })
}

// confirmWithoutJournal runs the two commands that repair names if it has found no journal.
func (m *meeting) confirmWithoutJournal() {
	for _, command := range [][]string{{"policy", "reopen", m.model.name}, {"policy", "registers", m.model.name, "--confirm"}} {
		for _, signer := range m.presentApprovers() {
			m.runAs(signer, command...)
		}
	}
}

// playWholeRepair may end without a confirmation, because people who must sign may be absent.
func (w *world) playWholeRepair(s step) { w.newMeeting(s, s.list("by")).repairPolicy() }

// everybody returns all who are or were approvers.
func (m *model) everybody() (names []string) {
	for _, st := range m.statements {
		names = append(names, without(commentsOf(st.result.Approvers.Keys), names)...)
	}
	return names
}

// settlePolicy checks the third property: with everybody present, the advice leads to a confirmed policy. Each
// approver can then apply the current file, and sign a rotation.
func (w *world) settlePolicy(s step) {
	if !w.isConfirmed() && !w.newMeeting(s, w.model.everybody()).repairPolicy() {
		w.report(violation{"unconfirmed", "the approvers have followed the advice, but the policy is not confirmed"})
		return
	}
	for _, signer := range w.model.approvers() {
		if w.model.epoch > 1 {
			w.runUntilAccepted(s, signer, "policy", "apply", w.model.policyFolder())
		}
		w.runUntilAccepted(s, signer, "key", "rotate", w.model.name)
	}
}

// runUntilAccepted repeats a command, and follows the advice of each refusal.
func (w *world) runUntilAccepted(s step, signer string, args ...string) {
	const maxRefusals = 10
	var r result
	for attempt := range maxRefusals {
		writeFile(w.model.policyFile(), w.model.current.text())
		r = w.runAs(signer, args...)
		if r.ok || !slices.Contains(w.model.approvers(), signer) {
			return
		}
		if strings.Contains(r.text, "later expiry date (--expires)") {
			args = append(args, "--expires", time.Now().AddDate(0, 1, attempt).Format(time.DateOnly))
			continue
		}
		if advice := findCommand(r.text, "policy reject", "--skip"); advice != nil {
			w.runPrinted(advice, []string{signer})
			continue
		}
		// An approver who has taken part in the repair must not be sent back to it.
		if findCommand(r.text, "repair") == nil || slices.Contains(w.model.repairers, signer) {
			break
		}
		check(os.RemoveAll(repairFile))
		first := []string{signer}
		w.newMeeting(s, append(first, without(w.model.everybody(), first)...)).repairPolicy()
	}
	w.report(violationf("blocked/"+r.commandName(), "%s is still refused after following the advice", signer))
}
