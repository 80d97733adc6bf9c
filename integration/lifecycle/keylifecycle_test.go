//go:build linux

package lifecycle

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// The tests in this file run events, such as a key rotation or a recovery, against every kind of workload. They record what happens to each
// workload's data and who had to act, and compare that with the tables in keylifecycle.md. doc.go defines the terms.

const resultsPage = "integration/lifecycle/keylifecycle.md"

// The possible outcomes for a workload's data, as keylifecycle.md spells them.
const (
	dataKept     = "kept"
	dataOfBackup = "backup"
	dataOldImage = "old image"
	dataLost     = "LOST"
)

// eventResult is the result of one event: the outcome for each workload, and the manual actions that were needed.
type eventResult struct {
	event    string
	outcomes map[*workload]string
	actions  []manualAction
}

// startAllWorkloads starts a cluster, and one workload of each kind under one policy.
func startAllWorkloads(t *testing.T) *lifecycleEnv {
	env := newLifecycleEnv(t, "")
	env.createWorkloads(env.addTenant("shop", true), slices.Concat(workloadKinds, policyKinds))
	return env
}

// playEvent runs an event. Each workload then reads all its entries, and writes one more.
func (env *lifecycleEnv) playEvent(e lifecycleEvent, interrupt bool) eventResult {
	env.T.Helper()
	began := time.Now()
	had := map[*workload][]string{}
	for _, w := range env.allWorkloads() {
		had[w] = w.entries
	}
	env.takeActions()
	e.play(env, interrupt)
	row := eventResult{event: e.name, outcomes: map[*workload]string{}}
	failures := env.collectErrors(func(w *workload) error {
		if err := w.verifyEntries(); err != nil {
			return err
		}
		return w.addEntry("after " + e.name)
	})
	for _, w := range env.allWorkloads() {
		switch {
		case failures[w] != nil:
			env.T.Errorf("after the event %s, %s cannot read or write its entries: %v", e.name, w.id, failures[w])
			row.outcomes[w] = dataLost
		case len(w.entries) <= len(had[w]): // the list has not grown despite the new entry, so a restore has shortened it
			row.outcomes[w] = dataOfBackup
		default:
			row.outcomes[w] = dataKept
		}
	}
	row.actions = env.takeActions()
	env.T.Logf("%s (%.1f s)", row.formatRow(env.allWorkloads()), time.Since(began).Seconds())
	return row
}

// collectErrors calls do for all workloads in parallel, and returns the error of each.
func (env *lifecycleEnv) collectErrors(do func(*workload) error) map[*workload]error {
	errs := map[*workload]error{}
	env.forEachWorkload(func(w *workload) error {
		err := do(w)
		env.mu.Lock()
		defer env.mu.Unlock()
		errs[w] = err
		return nil
	})
	return errs
}

// rolesFor returns the roles that had to act for one workload. For nil, it returns those that acted for all workloads.
func (r eventResult) rolesFor(owner *workload) []string {
	found := map[string]bool{}
	for _, a := range r.actions {
		if a.workload == owner {
			found[a.role] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// formatRow returns the result as a table row of keylifecycle.md.
func (r eventResult) formatRow(workloads []*workload) string {
	signers := strings.Join(r.rolesFor(nil), ", ")
	if signers == "" {
		signers = "nobody"
	}
	line := []string{r.event, signers}
	for _, w := range workloads {
		line = append(line, strings.Join(append([]string{r.outcomes[w]}, r.rolesFor(w)...), ", "))
	}
	return "| " + strings.Join(line, " | ") + " |"
}

// wantTable fails the test unless keylifecycle.md has a table with exactly these rows.
func (env *lifecycleEnv) wantTable(t *testing.T, rows []eventResult) {
	t.Helper()
	table := "| event | who signs for all |"
	for _, w := range env.allWorkloads() {
		table += " " + w.kind.title + " |"
	}
	table += "\n|" + strings.Repeat("---|", len(env.allWorkloads())+2) + "\n"
	for _, row := range rows {
		table += row.formatRow(env.allWorkloads()) + "\n"
	}
	if !strings.Contains(repo.ReadFile(t, resultsPage), "\n\n"+table+"\n") {
		t.Errorf("%s does not have the table that was measured:\n%s", resultsPage, table)
	}
}

// logOutcomes logs the number of table cells, and how many have each bad outcome.
func logOutcomes(t testing.TB, what string, rows []eventResult) {
	t.Helper()
	count := map[string]int{}
	all := 0
	for _, row := range rows {
		for _, outcome := range row.outcomes {
			count[outcome]++
			all++
		}
	}
	t.Logf("%s: %d cells; %d lose data, %d need the old image, %d go back to their backup", what, all, count[dataLost], count[dataOldImage], count[dataOfBackup])
}

// checkPolicyTable runs all events, and compares the results with the table "With a policy".
func checkPolicyTable(t *testing.T, interrupt bool) {
	env := startAllWorkloads(t)
	env.wantTable(t, env.playAll(allEvents, interrupt))
}

// playAll runs each event once. It restarts all workloads after each, because a daemon might serve data from memory that it can no longer
// decrypt from disk.
func (env *lifecycleEnv) playAll(events []lifecycleEvent, interrupt bool) (rows []eventResult) {
	for _, e := range events {
		if e.name == restoreEvent.name {
			env.forEachWorkload(func(w *workload) error { return errors.Join(w.saveBackup(), w.addEntry("after the backup")) })
		}
		rows = append(rows, env.playEvent(e, interrupt))
		if env.T.Failed() {
			break
		}
		env.forEachWorkload(func(w *workload) error { return errors.Join(w.restartWith(syscall.SIGTERM), w.verifyEntries()) })
	}
	env.checkNodesForLeaks()
	logOutcomes(env.T, "with a policy", rows)
	return rows
}

// TestKeyLifecycleEvents checks that workloads with a policy survive every event, as the table "With a policy" states.
func TestKeyLifecycleEvents(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	checkPolicyTable(t, false)
}

// TestKeyLifecycleEventsInterrupted kills processes in the middle of each event. The table must be the same.
func TestKeyLifecycleEventsInterrupted(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	checkPolicyTable(t, true)
}

// TestKeyLifecycleReleaseBeforeFirmwareArrives checks that no data is lost if a software release is installed between the announcement of a
// firmware update and its installation.
func TestKeyLifecycleReleaseBeforeFirmwareArrives(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	env := startAllWorkloads(t)
	for _, e := range []lifecycleEvent{{"announcement", (*lifecycleEnv).announceFirmware}, releaseEvent, {"arrival", (*lifecycleEnv).installFirmware}, releaseEvent} {
		env.playEvent(e, false)
	}
}

// otherKey matches the errors of workloads whose image gets other keys than those that encrypted their data.
var otherKey = regexp.MustCompile(`(?:sealed under|encrypted with) another key|signed for another runtime|belongs to exactly one image|has got another key|identity did not match`)

// TestKeyLifecycleWithoutPolicy checks the table "Without a policy": keys are bound to one image, so updates make the data unreadable.
func TestKeyLifecycleWithoutPolicy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	env := newLifecycleEnv(t, "")
	env.serveOwnConstraints()
	env.wantTable(t, env.playWithoutPolicy(t, kernelEvent, releaseEvent, firmwareEvent)) // the firmware is last, as it loses all data
}

// playWithoutPolicy starts all workloads without a policy. After each event it tries their new image, and then their old one.
func (env *lifecycleEnv) playWithoutPolicy(t *testing.T, events ...lifecycleEvent) (rows []eventResult) {
	env.createWorkloads(env.addTenant("shop", false), workloadKinds)
	startAndRead := func(w *workload) error {
		if err := w.restartWith(syscall.SIGTERM); err != nil {
			return err
		}
		texts, err := w.readEntries()
		if err == nil && !slices.Equal(texts, w.entries) {
			return fmt.Errorf("read the entries %q, want %q", texts, w.entries)
		}
		return err
	}
	for _, e := range events {
		old := env.version
		env.takeActions()
		e.play(env, false)
		withNew := env.collectErrors(startAndRead)
		env.version = old
		withOld := env.collectErrors(startAndRead)
		row := eventResult{event: e.name, outcomes: map[*workload]string{}, actions: env.takeActions()}
		for _, w := range env.allWorkloads() {
			for _, err := range []error{withNew[w], withOld[w]} {
				if err != nil && !otherKey.MatchString(err.Error()) {
					t.Errorf("%s: %s fails for another reason than its key: %v", e.name, w.id, err)
				}
			}
			switch {
			case withNew[w] == nil:
				row.outcomes[w] = dataKept
			case withOld[w] == nil:
				row.outcomes[w] = dataOldImage
				env.requireNoError(w.addEntry("after " + e.name))
			default:
				row.outcomes[w] = dataLost
			}
		}
		rows = append(rows, row)
	}
	logOutcomes(t, "without a policy", rows)
	return rows
}

// allPairs returns a sequence in which each event follows each event once: a de Bruijn sequence. No retirement comes before its rotation.
func allPairs() (walk []lifecycleEvent) {
	for i, first := range allEvents {
		walk = append(walk, first)
		for _, second := range allEvents[i+1:] {
			walk = append(walk, first, second)
		}
	}
	return append(walk, allEvents[0])
}

// TestKeyLifecyclePairs plays all ordered pairs of events. A restore uses the backups from before the event that it follows.
func TestKeyLifecyclePairs(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	env := startAllWorkloads(t)
	env.alternatesRoots = true
	walk := allPairs()
	page := repo.ReadFile(t, resultsPage)
	var rows []eventResult
	played := map[[2]string]bool{}
	for i, e := range walk {
		if i+1 < len(walk) && walk[i+1].name == restoreEvent.name && e.name != restoreEvent.name {
			env.forEachWorkload((*workload).saveBackup)
		}
		row := env.playEvent(e, false)
		if i > 0 {
			rows = append(rows, row)
			played[[2]string{walk[i-1].name, e.name}] = true
		}
		if !withinPage(page, row.formatRow(env.allWorkloads())) {
			t.Errorf("the row logged above has another outcome or needs more roles than %s states", resultsPage)
		}
		if t.Failed() {
			break
		}
	}
	logOutcomes(t, fmt.Sprint(len(played), " pairs"), rows)
	if len(played) != len(allEvents)*len(allEvents) {
		t.Error("the test did not cover every ordered pair of events")
	}
	env.forEachWorkload(func(w *workload) error { return errors.Join(w.restartWith(syscall.SIGTERM), w.verifyEntries()) })
}

// withinPage reports whether a row has the outcomes of the page's first table, and needs no additional roles. It may need fewer.
func withinPage(page, row string) bool {
	measured := strings.Split(row, "|")
	_, rest, _ := strings.Cut(page, "\n|"+measured[1]+"|")
	line, _, _ := strings.Cut(rest, "\n")
	promised := strings.Split(line, "|")
	for i, cell := range measured[2:] {
		for word := range strings.SplitSeq(strings.TrimSpace(cell), ", ") {
			if i >= len(promised) || !strings.Contains(promised[i], word) {
				return false
			}
		}
	}
	return true
}

// TestKeyLifecycleOperatorSignatures counts how often the operators must meet in a typical year: each node is rescheduled twice, and there
// are two firmware updates, four software releases and one loss of all nodes. Each statement that they sign counts as one meeting.
func TestKeyLifecycleOperatorSignatures(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	env := startAllWorkloads(t)
	var rows []eventResult
	meetings, withoutNotice := 0, []string{}
	for _, e := range []lifecycleEvent{
		rescheduleEvent, releaseEvent, rescheduleEvent, firmwareEvent, rescheduleEvent, releaseEvent, recoveryEvent,
		rescheduleEvent, releaseEvent, rescheduleEvent, firmwareEvent, rescheduleEvent, releaseEvent,
	} {
		row := env.playEvent(e, false)
		for _, a := range row.actions {
			if a.statement {
				meetings++
			}
			if a.statement && a.duringOutage {
				withoutNotice = append(withoutNotice, e.name)
			}
		}
		rows = append(rows, row)
	}
	logOutcomes(t, "the year", rows)
	result := fmt.Sprintf("The operators meet **%d times**, %d of them without notice", meetings, len(withoutNotice))
	t.Logf("%s: %q", result, withoutNotice)
	if meetings > 7 || !slices.Equal(withoutNotice, []string{recoveryEvent.name}) || !strings.Contains(repo.ReadFile(t, resultsPage), result) {
		t.Errorf("want 7 meetings at most, only the recovery without notice, and these numbers in %s", resultsPage)
	}
}

// releaseWithoutHolds is the last release whose cluster did not record who needs which version of a key.
const releaseWithoutHolds = "7247d04805bf203b3cdcbf6a9489672d4be8549c"

// TestKeyLifecycleAfterAnUpdate lets an earlier release write data before and after a rotation and a recovery. The current code must read
// all of that data, and keep it through another rotation and a retirement.
func TestKeyLifecycleAfterAnUpdate(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	env := newLifecycleEnv(t, buildEarlierRelease(t))
	early, afterRotation, afterRecovery := env.addTenant("early", true), env.addTenant("rotated", true), env.addTenant("recovered", true)
	env.createWorkloads(early, workloadKinds)
	env.rotateKeys(false)
	// In the earlier release, a rotation locks function hosts out of their existing projects, so write skips the hosts that
	// were started before the rotation.
	write := func(label string) {
		env.forEachWorkload(func(w *workload) error {
			if _, isHost := w.workloadDriver.(*hostDriver); isHost && w.tenant == early {
				return nil
			}
			return w.addEntry(label)
		})
	}
	write("after the rotation")
	// The locked-out host that keeps its data in files (not in PostgreSQL) still accepts a new project, which must survive the update too.
	late := early.workloads[slices.IndexFunc(early.workloads, func(w *workload) bool { return w.kind.id == "host" })].secondProject()
	env.createWorkloads(afterRotation, workloadKinds)
	env.recoverCluster(false)
	write("after the recovery")
	env.requireNoError(late.addEntry("after the recovery"))
	env.createWorkloads(afterRecovery, workloadKinds)
	written := len(late.entries)
	for _, w := range env.allWorkloads() {
		written += len(w.entries)
	}

	// Update the nodes through the previous release, as UPGRADING.md says, and then the workloads.
	previous := repo.PreviousRelease(t)
	repo.BuildRelease(t, previous, "claviger", "clavigerd-sim")
	env.release = "-" + previous[:7]
	env.restartNodes(false)
	env.awaitFeatureLevel(api.ServingLevel)
	env.release = ""
	for _, n := range env.tenants {
		env.allowVersions(n, env.version) // step 3 of that page: add RTMR0 to the weak entries
	}
	env.restartNodes(false)
	env.awaitFeatureLevel(state.KnownLevel())
	env.updateKernel(false)
	env.forEachWorkload(func(w *workload) error {
		if p, ok := w.workloadDriver.(interface{ migrateOldKeys(string) error }); ok && w.tenant != afterRecovery {
			// Pass the key version, as generation.counter, that was the newest when the tenant wrote its first entry.
			if err := p.migrateOldKeys(map[*tenant]string{early: "1.1", afterRotation: "1.2"}[w.tenant]); err != nil {
				return err
			}
		}
		return w.verifyEntries()
	})
	env.requireNoError(late.verifyEntries())
	t.Logf("%d workloads have read the %d entries of %.7s", len(env.allWorkloads()), written, releaseWithoutHolds)
	env.forEachWorkload(func(w *workload) error { return w.addEntry("after the update") })

	// Workloads that the earlier release cannot run, such as those with secrets, must work under a policy that it has created.
	env.createWorkloads(afterRecovery, policyKinds)

	env.rotateKeys(false)
	for _, n := range env.tenants {
		const earlier = "build:" + api.EarlierBuilds // all workloads are updated, so the approvers can ignore this holder
		if out, done := env.tryRetirement(n, n.counter-1); done || !strings.Contains(out, earlier) {
			t.Fatalf("want 'key retire' to refuse because of the earlier release's workloads, got:\n%s", out)
		}
		env.retireUpTo(n, n.counter-1, false, earlier)
	}
	env.forEachWorkload(func(w *workload) error {
		return errors.Join(w.restartWith(syscall.SIGTERM), w.addEntry("after the retirement"), w.verifyEntries())
	})
	env.requireNoError(late.verifyEntries())
}

// awaitFeatureLevel waits for the cluster's level, which rises after that of its last member.
func (env *lifecycleEnv) awaitFeatureLevel(level uint64) {
	risen := regexp.MustCompile(fmt.Sprintf(`root generation \d+, feature level %d\b`, level))
	env.requireNoError(keepTrying(func() error {
		if status := env.mustRunClaviger("cluster", "status"); !risen.MatchString(status) {
			return fmt.Errorf("the feature level has not risen to %d: %s", level, status)
		}
		return nil
	}))
}

// secondProject restarts a function host, and deploys another project there.
func (w *workload) secondProject() *workload {
	w.env.requireNoError(w.restartWith(syscall.SIGTERM))
	h := &hostDriver{storeDriver: *w.asStore(), project: w.id + "-late"}
	second := &workload{workloadDriver: h, env: w.env, tenant: w.tenant, id: h.project}
	w.env.requireNoError(h.deployDiary())
	w.env.requireNoError(second.addEntry("first"))
	return second
}

// migrateOldKeys migrates a program to which the earlier release gave a new key at each rotation and recovery. Its key name now yields the newest
// version, which cannot decrypt the first entry. The function checks both remedies of docs/reference/guest.md: keep= gives the first key,
// and version=all gives every key.
func (p *programDriver) migrateOldKeys(first string) error {
	if _, err := p.readEntries(); !errors.Is(err, errOtherKey) {
		return fmt.Errorf("the newest key on the first entry: %v", err)
	}
	key, err := p.runWithKey("format=hex,keep="+first, "cat k")
	if err != nil {
		return err
	}
	if texts, _ := p.readWith(key); len(texts) != 1 || texts[0] != p.workload.entries[0] { // the second entry has the next key
		return fmt.Errorf("keep=%s opens %q", first, texts)
	}
	return p.reencryptData(false)
}

// buildEarlierRelease builds the earlier release's programs, and testdata/diary against that release's packages. It returns the suffix of
// their names.
func buildEarlierRelease(t *testing.T) string {
	needPrograms(t)
	source, suffix := repo.ExtractRelease(t, releaseWithoutHolds), "-"+releaseWithoutHolds[:7]
	dir := filepath.Join(source, "cmd/diary")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "main.go"), []byte(texttest.ReadFile(t, "testdata/diary/main.go")), 0o600)); err != nil {
		t.Fatal(err)
	}
	repo.BuildExtracted(t, source, releaseWithoutHolds, "claviger", "clavigerd-sim", "claviger-fn-sim", "diary")
	return suffix
}
