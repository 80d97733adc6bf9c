//go:build linux

package modeltest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// operatorView is everything that operators and approvers can see or do. It has no method that shows entries, or the cluster's state before a loss.
type operatorView interface {
	pathOf(name string) string // locates their keys, journals, policy file and the values of secrets
	runClaviger(args ...string) (string, error)
	asApprover(args ...string) error
	asOperator(args ...string) (string, error)
	liveVersions() api.LiveVersions  // 'policy show'
	rootOf(counter uint64) uint64    // 'policy show'
	listHolders() []api.PolicyHolder // 'key inventory'
	holdersUpTo(counter uint64) []api.PolicyHolder
	rejectOffers() bool
	restartWorkloads()
	startOldBuild(code, key string) error
	postponeHandover(key string) // tells the workload's owner what 'repair' advises after --skip
	countEvent(name string)
}

// refusedWorkload is what its owner can do with a workload that reports a refusal.
type refusedWorkload interface {
	// restartAndRead restarts the workload. It returns the new refusal and log, or nothing if the workload serves again.
	restartAndRead() (refusal string)
	usesKey(name string) bool
	// opensWith reports whether the data decrypts after a move of the key. Reported tells whether the workload itself has reported that
	// version, or the owner is guessing.
	opensWith(key string, reported bool) bool
	// mustOpen checks the data after a move that 'claviger repair' has suggested. A wrong key ends the sequence.
	mustOpen(key string)
	// deployVersionNamedIn redeploys the program with the version that the refusal names, if it names one.
	deployVersionNamedIn(refusal string) bool
	// ruledOut reports whether the owner knows, without a move, that the data has another version.
	ruledOut(api.Version) bool
	// keepGeneration runs 'claviger run-key keep' for a program without a policy, and reports whether the data then decrypts.
	keepGeneration(generation uint64) bool
	removeRecordNamedIn(refusal string) bool
	// replaceRecord gives a program's record the version that opens its data: the cluster's, or else one of the candidates.
	replaceRecord(candidates []api.Version) bool
}

// operators simulates the operators and approvers, who follow docs/how-to/recovery.md. They remember nothing between two steps.
type operators struct{ operatorView }

// repairReport is what 'claviger repair --json' says about one policy.
type repairReport struct {
	Closed, Unconfirmed, Complete bool
	WaitsForWriters               []string `json:"waits_for_writers"`
	Questions                     []struct {
		ID   string
		Kind govern.Kind
		Says []string
	}
	Todo []repairTask
}

type repairTask struct {
	ID, Kind, Name, Code string
	Command              []string
}

// runRepair returns the report on the policy, with the operators' tasks. That something is still missing is no error.
func (o operators) runRepair(args ...string) (report repairReport, err error) {
	out, err := o.runClaviger(append([]string{"repair", "--json"}, args...)...)
	if err != nil && !errors.Is(err, errPending) {
		return report, err
	}
	var all struct {
		Policies []repairReport
		Todo     []repairTask
	}
	failOnError(json.Unmarshal([]byte(out), &all))
	if len(all.Policies) > 0 {
		report = all.Policies[0]
	}
	report.Todo = append(report.Todo, all.Todo...)
	return report, nil
}

func (o operators) repairPolicy(flags ...string) (repairReport, error) {
	if _, err := os.Stat(o.pathOf("writer.journal")); err == nil {
		flags = append(flags, "--journal", o.pathOf("writer.journal"))
	}
	return o.runRepair(append(flags, policyName, "--handover-unsafe", "--key", o.pathOf("approver"))...)
}

// repeatOwnStatements runs the commands that 'repair' prints for the cluster's operators.
func (o operators) repeatOwnStatements() {
	for _, task := range must(o.runRepair("--journal", o.pathOf("operator.journal"))).Todo {
		if task.Kind != "operator" || len(task.Command) == 0 {
			continue
		}
		if _, err := o.asOperator(task.Command...); err == nil {
			o.countEvent(countRemedy + "an operators' statement")
		}
	}
}

// signLostStatements runs 'repair' until it asks for nothing more. It returns the flags that repeat a lost retirement.
func (o operators) signLostStatements(retire bool) (retirement []string, err error) {
	var answers []string
	for tried := map[string]bool{}; ; {
		report, err := o.repairPolicy(answers...)
		if err != nil {
			return nil, err
		}
		before := len(tried)
		answers, retirement = nil, nil
		skip := func(id string) {
			answers = append(answers, "--skip", id)
			tried["skip "+id] = true
		}
		for _, q := range report.Questions {
			switch {
			case q.Kind == govern.RetireKeys && retire && o.areDisabled(q.Says):
				retirement = append(retirement, "--repeat", q.ID, "--lose-data-unsafe")
			case q.Kind == govern.Change && strings.Contains(strings.Join(q.Says, " "), "have confirmed the policy"): // after an excuse
				answers = append(answers, "--repeat", q.ID)
				tried["repeat "+q.ID] = true
			default:
				skip(q.ID)
			}
		}
		for _, task := range report.Todo {
			switch {
			case task.ID == "", task.Kind == "secret" && report.Closed:
				continue
			case task.Kind == "handover" && !tried[task.ID]:
				_ = o.startOldBuild(task.Code, task.Name) // 'repair' shows whether the offer has arrived
				o.countEvent(countRemedy + "a start of the old build")
			case task.Kind == "secret" && !tried[task.ID]:
				must(o.runClaviger(append(task.Command, "--file", o.pathOf(task.Name), "--key", o.pathOf("writer"))...))
				o.countEvent(countRemedy + "a secret")
			case task.Kind == "handover":
				o.postponeHandover(task.Name)
				fallthrough
			default:
				skip(task.ID)
			}
			tried[task.ID] = true
		}
		if len(tried) == before {
			return retirement, nil
		}
	}
}

var retiredVersions = regexp.MustCompile(`retires key versions up to (\d+)`)

// areDisabled reports whether the versions of a lost retirement are disabled. If not, the approvers have decided to use them again.
func (o operators) areDisabled(says []string) bool {
	counter := must(strconv.ParseUint(retiredVersions.FindStringSubmatch(says[0])[1], 10, 64))
	return counter <= o.liveVersions().Disabled
}

// errorMentions is errors.Is for the output of a command, which may break a long message into lines.
func errorMentions(err, cause error) bool {
	return err != nil && strings.Contains(strings.ReplaceAll(err.Error(), "\n", " "), cause.Error())
}

// repairLoss runs the repair to its end, without starting any workload or reading any data.
func (o operators) repairLoss(retire bool) error {
	o.repeatOwnStatements()
	retirement, err := o.signLostStatements(retire)
	if err != nil {
		return err
	}
	if retirement != nil {
		o.restartWorkloads() // so that the list of holders is complete
		if slices.ContainsFunc(o.holdersUpTo(o.liveVersions().Disabled), func(h api.PolicyHolder) bool { return !isLostHolder(h) }) {
			return o.repairLoss(false)
		}
	}
	report, err := o.repairPolicy(retirement...)
	switch {
	case err != nil:
		return err
	case !report.Complete || report.Unconfirmed:
		return fmt.Errorf("the approver has followed the advice, but the repair is not complete: %+v", report)
	case len(report.WaitsForWriters) == 0:
		return nil
	}
	if _, err := os.Stat(o.pathOf("writer.journal")); err != nil { // it has never signed, and has no terminal to declare that
		_, err = o.repairPolicy("--without-writer", report.WaitsForWriters[0])
		return err
	}
	_, err = o.runClaviger("repair", "--key", o.pathOf("writer"))
	if errorMentions(err, errors.New("run this command at a terminal, and declare that")) { // its journal begins after the restored state
		o.declareWritersJournalComplete()
		_, err = o.runClaviger("repair", "--key", o.pathOf("writer"))
	}
	return err
}

// declareWritersJournalComplete records what a yes at a terminal would. It is true, because the writer never loses its journal.
func (o operators) declareWritersJournalComplete() {
	name := o.pathOf("writer.journal")
	text := must(os.ReadFile(name))
	var oldest struct{ Entry journal.Entry }
	failOnError(json.NewDecoder(bytes.NewReader(text)).Decode(&oldest))
	declaration := journal.Encode(journal.Entry{Cluster: oldest.Entry.Cluster, Epoch: oldest.Entry.Epoch, First: true})
	failOnError(os.WriteFile(name, append(text, declaration...), 0o600))
}

// repairWithoutJournal restores the policy from its file alone. Other losses show up later, when workloads are refused.
func (o operators) repairWithoutJournal() {
	failOnError(o.excuseEverybody())
	_ = o.asApprover("policy", "propose", o.pathOf(policyFile)) // fails if the document is already in force
	_, _ = o.signLostStatements(false)                          // the writer's journal may name lost secrets
}

// excuseEverybody reopens and confirms the policy as it is.
func (o operators) excuseEverybody() error {
	_, err := o.asOperator("cluster", "excuse", governtest.New(1).Text(), governtest.New(2).Text())
	return err
}

// maxRefusals bounds how many refusals in a row the operators answer for one workload.
const maxRefusals = 8

// resolveRefusals applies the remedies that a workload's errors and the inventory suggest. It returns the remaining refusal, or "" if the
// workload serves again.
func (o operators) resolveRefusals(w refusedWorkload) (refusal string) {
	refusal = w.restartAndRead()
	for n := 0; refusal != "" && n < maxRefusals; n++ {
		followed := o.rejectOffers() || w.deployVersionNamedIn(refusal) || o.repeatReportedRotations(w) || o.acceptStore(refusal) || o.runPrintedMove(w)
		answered := followed || o.answerConflicts(w) || o.tryGenerations(w, refusal) || w.removeRecordNamedIn(refusal)
		if !answered {
			break
		}
		refusal = w.restartAndRead()
	}
	return refusal
}

// reportedVersions returns the key names and versions that the workload has reported as needed but refused, as two parallel lists.
func (o operators) reportedVersions(w refusedWorkload) (keys []string, wanted []api.Wanted) {
	for _, h := range o.listHolders() {
		if key, _, _ := strings.Cut(h.Name, "@"); h.Wanted != nil && w.usesKey(key) {
			keys, wanted = append(keys, key), append(wanted, *h.Wanted)
		}
	}
	return keys, wanted
}

func (o operators) repeatReportedRotations(w refusedWorkload) (signed bool) {
	_, all := o.reportedVersions(w)
	for _, wanted := range all {
		if wanted.Reason == api.WantedRoot && o.rootOf(wanted.Counter) != wanted.Generation {
			o.moveStoresOn()
		}
		for o.liveVersions().Counter < wanted.Counter && o.asApprover("key", "rotate", policyName) == nil {
			o.countEvent(countRemedy + "a reported rotation")
			signed = true
		}
		if wanted.Reason != api.WantedConflict && !wanted.Root.IsZero() && o.rootOf(wanted.Counter) != wanted.Generation && o.setRoot(wanted.Counter, wanted.Generation) {
			o.countEvent(countRemedy + "a reported root")
			signed = true
		}
	}
	return signed
}

// moveStoresOn rotates, and waits until the stores use the new version. This must precede the change of a counter's root, because
// stores may have re-encrypted themselves under that counter.
func (o operators) moveStoresOn() {
	failOnError(o.asApprover("key", "rotate", policyName))
	o.restartWorkloads()
	time.Sleep(noticeTime)
}

func (o operators) setRoot(counter, generation uint64) bool {
	command := []string{"key", "rotate", policyName, "--key-version", fmt.Sprint(counter), "--generation", fmt.Sprint(generation)}
	err := o.asApprover(command...)
	if unsafe := "--change-keys-unsafe"; err != nil && strings.Contains(err.Error(), unsafe) {
		err = o.asApprover(append(command, unsafe)...)
	}
	return err == nil
}

// lostRotation matches the error of a store that may need a later version. Stores do not report that to the cluster.
var lostRotation = regexp.MustCompile(`lost (a )?rotation|After a recovery, run`)

func (o operators) tryRotation(refusal string) bool {
	if !lostRotation.MatchString(refusal) || o.asApprover("key", "rotate", policyName) != nil {
		return false
	}
	o.countEvent(countRemedy + "a rotation that a refusal suggests")
	return true
}

// tryRoots tries each root for each live counter, as 'key rotate --help' advises for data that does not name its root.
func (o operators) tryRoots(w refusedWorkload) bool {
	live := o.liveVersions()
	o.moveStoresOn()
	for counter := live.Counter; counter > live.Retired; counter-- {
		root := o.rootOf(counter)
		for generation := uint64(1); generation <= live.Generation; generation++ {
			if generation != root && o.setRoot(counter, generation) && o.resolveRefusals(w) == "" {
				o.countEvent(countRemedy + "a root found by trial")
				return true
			}
		}
		o.setRoot(counter, root)
	}
	return false
}

// runPrintedMove runs the command that 'repair' prints for a version conflict of the workload, without testing that version first.
func (o operators) runPrintedMove(w refusedWorkload) bool {
	report, err := o.repairPolicy("--dry-run")
	if err != nil { // the journal is lost
		return false
	}
	for _, task := range report.Todo {
		key := strings.TrimPrefix(task.Name, "program:")
		at := slices.Index(task.Command, "--move")
		if task.Kind != "conflict" || at < 0 || !w.usesKey(key) {
			continue
		}
		if _, err := o.repairPolicy(task.Command[at : at+2]...); err != nil {
			return false
		}
		o.countEvent(countRemedy + "the move that repair prints")
		w.mustOpen(key)
		return true
	}
	return false
}

// versionsIn lists a range of versions, with the newest counter of each generation first.
func versionsIn(c workloadkeys.Candidates) (versions []api.Version) {
	for generation := c.Oldest.Generation; generation <= c.Newest.Generation; generation++ {
		for counter := c.Newest.Counter; counter >= c.Oldest.Counter; counter-- {
			versions = append(versions, api.Version{Generation: generation, Counter: counter})
		}
	}
	return versions
}

// answerConflicts resolves a version conflict for which 'repair' prints no command, by trying versions on the data. If the version is
// ambiguous, it tries the reported candidates. Otherwise it tries the reported version, and then all live ones.
func (o operators) answerConflicts(w refusedWorkload) bool {
	keys, all := o.reportedVersions(w)
	first := slices.IndexFunc(all, func(wanted api.Wanted) bool { return wanted.Reason == api.WantedConflict })
	if first < 0 {
		return false
	}
	key, live := keys[first], o.liveVersions()
	try := func(generation, counter uint64, reported bool) bool {
		_, err := o.repairPolicy("--move", fmt.Sprintf("program:%s=%d.%d", key, generation, counter))
		if err != nil && strings.Contains(err.Error(), "journal") {
			err = o.asApprover("key", "moved", policyName, "program:"+key, "--generation", fmt.Sprint(generation), "--key-version", fmt.Sprint(counter))
		}
		return err == nil && w.opensWith(key, reported)
	}
	tryUnreported := func(v api.Version) bool { return !w.ruledOut(v) && try(v.Generation, v.Counter, false) }
	if candidates, ambiguous := workloadkeys.ReportedCandidates(&all[first]); ambiguous {
		found := slices.ContainsFunc(versionsIn(candidates), tryUnreported)
		if found {
			o.countEvent(countRemedy + "a move to a candidate")
		}
		return found
	}
	for i, wanted := range all {
		if keys[i] == key && wanted.Reason == api.WantedConflict && try(wanted.Generation, wanted.Counter, true) {
			o.countEvent(countRemedy + "a move to the reported version")
			return true
		}
	}
	versions := versionsIn(workloadkeys.Candidates{
		Oldest: api.Version{Generation: api.FirstGeneration, Counter: live.Retired + 1},
		Newest: api.Version{Generation: live.Generation, Counter: live.Counter},
	})
	switch {
	case all[first].Counter <= live.Retired && w.replaceRecord(versions): // no move can satisfy such a record
		o.countEvent(countRemedy + "a replaced record")
	case slices.ContainsFunc(versions, tryUnreported):
		o.countEvent(countRemedy + "a move to a version found by trial")
	default:
		return false
	}
	return true
}

// tryGenerations finds the root generation of an ambiguous key by trial. It is for workloads without a policy, which send no reports.
func (o operators) tryGenerations(w refusedWorkload, refusal string) bool {
	for generation := o.liveVersions().Generation; generation > 0 && strings.Contains(refusal, workloadkeys.ErrAmbiguous.Error()); generation-- {
		if w.keepGeneration(generation) {
			o.countEvent(countRemedy + "a generation found by trial")
			return true
		}
	}
	return false
}

// acceptCommand matches the command in the error of a store that differs from its confirmed register.
var acceptCommand = regexp.MustCompile(`claviger (?:policy registers \w+|cluster registers --policy '([^']*)') --name (\S+) --accept (\w+)`)

// acceptStore runs the last command that a refusal names.
func (o operators) acceptStore(refusal string) bool {
	found := acceptCommand.FindAllStringSubmatch(refusal, -1)
	if len(found) == 0 {
		return false
	}
	var err error
	if last := found[len(found)-1]; last[1] == "" {
		err = o.asApprover("policy", "registers", policyName, "--name", last[2], "--accept", last[3])
	} else {
		_, err = o.asOperator("cluster", "registers", "--policy", last[1], "--name", last[2], "--accept", last[3])
	}
	if err == nil {
		o.countEvent(countRemedy + "an accepted store")
	}
	return err == nil
}
