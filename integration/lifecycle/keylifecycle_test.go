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

const yearPage = "integration/lifecycle/keylifecycle.md"

// The possible outcomes for a workload's data, as keylifecycle.md spells them.
const (
	dataKept     = "kept"
	dataOfBackup = "backup"
	dataOldImage = "old image"
	dataLost     = "LOST"
)

// yearRow is the result of one event: the outcome for each workload, and the manual actions that were needed.
type yearRow struct {
	event    string
	outcomes map[*column]string
	acts     []act
}

// newYear starts a cluster, and one workload of each kind under one policy.
func newYear(t *testing.T) *yearWorld {
	y := newYearWorld(t, "")
	y.openUsers(y.addTenant("shop", true), slices.Concat(userKinds, policyKinds))
	return y
}

// play runs an event. Each workload then reads all its entries, and writes one more.
func (y *yearWorld) play(e yearEvent, interrupt bool) yearRow {
	y.T.Helper()
	began := time.Now()
	had := map[*column][]string{}
	for _, c := range y.users() {
		had[c] = c.entries
	}
	y.takeActs()
	e.play(y, interrupt)
	row := yearRow{event: e.name, outcomes: map[*column]string{}}
	failures := y.failures(func(c *column) error {
		if err := c.verify(); err != nil {
			return err
		}
		return c.add("after " + e.name)
	})
	for _, c := range y.users() {
		switch {
		case failures[c] != nil:
			y.T.Errorf("%s: %s: %v", e.name, c.id, failures[c])
			row.outcomes[c] = dataLost
		case len(c.entries) <= len(had[c]):
			row.outcomes[c] = dataOfBackup
		default:
			row.outcomes[c] = dataKept
		}
	}
	row.acts = y.takeActs()
	y.T.Logf("%s (%.1f s)", row.format(y.users()), time.Since(began).Seconds())
	return row
}

// failures calls do for all workloads in parallel, and returns the error of each.
func (y *yearWorld) failures(do func(*column) error) map[*column]error {
	errs := map[*column]error{}
	y.each(func(c *column) error {
		err := do(c)
		y.mu.Lock()
		defer y.mu.Unlock()
		errs[c] = err
		return nil
	})
	return errs
}

// roles returns the roles that had to act for one workload. For nil, it returns those that acted for all workloads.
func (r yearRow) roles(user *column) []string {
	found := map[string]bool{}
	for _, a := range r.acts {
		if a.user == user {
			found[a.role] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// format returns the result as a table row of keylifecycle.md.
func (r yearRow) format(users []*column) string {
	signers := strings.Join(r.roles(nil), ", ")
	if signers == "" {
		signers = "nobody"
	}
	line := []string{r.event, signers}
	for _, c := range users {
		line = append(line, strings.Join(append([]string{r.outcomes[c]}, r.roles(c)...), ", "))
	}
	return "| " + strings.Join(line, " | ") + " |"
}

// wantTable fails the test unless keylifecycle.md has a table with exactly these rows.
func (y *yearWorld) wantTable(t *testing.T, rows []yearRow) {
	t.Helper()
	table := "| event | who signs for all |"
	for _, c := range y.users() {
		table += " " + c.kind.title + " |"
	}
	table += "\n|" + strings.Repeat("---|", len(y.users())+2) + "\n"
	for _, row := range rows {
		table += row.format(y.users()) + "\n"
	}
	if !strings.Contains(repo.ReadFile(t, yearPage), "\n\n"+table+"\n") {
		t.Errorf("%s does not have the table that was measured:\n%s", yearPage, table)
	}
}

// summarize logs the number of table cells, and how many have each bad outcome.
func summarize(t testing.TB, what string, rows []yearRow) {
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

// playEach runs all events, and compares the results with the table "With a policy".
func playEach(t *testing.T, interrupt bool) {
	y := newYear(t)
	y.wantTable(t, y.playAll(yearEvents, interrupt))
}

// playAll runs each event once. It restarts all workloads after each, because a daemon might serve data from memory that it can no longer
// decrypt from disk.
func (y *yearWorld) playAll(events []yearEvent, interrupt bool) (rows []yearRow) {
	for _, e := range events {
		if e.name == restoreEvent.name {
			y.each(func(c *column) error { return errors.Join(c.save(), c.add("after the backup")) })
		}
		rows = append(rows, y.play(e, interrupt))
		if y.T.Failed() {
			break
		}
		y.each(func(c *column) error { return errors.Join(c.restart(syscall.SIGTERM), c.verify()) })
	}
	y.searchNodes()
	summarize(y.T, "with a policy", rows)
	return rows
}

// TestKeyLifecycleEvents checks that workloads with a policy survive every event, as the table "With a policy" states.
func TestKeyLifecycleEvents(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	playEach(t, false)
}

// TestKeyLifecycleEventsInterrupted kills processes in the middle of each event. The table must be the same.
func TestKeyLifecycleEventsInterrupted(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	playEach(t, true)
}

// TestKeyLifecycleReleaseBeforeFirmwareArrives checks that no data is lost if a software release is installed between the announcement of a
// firmware update and its installation.
func TestKeyLifecycleReleaseBeforeFirmwareArrives(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	y := newYear(t)
	for _, e := range []yearEvent{{"announcement", (*yearWorld).announceFirmware}, releaseEvent, {"arrival", (*yearWorld).installFirmware}, releaseEvent} {
		y.play(e, false)
	}
}

// otherKey matches the errors of workloads whose image gets other keys than those that encrypted their data.
var otherKey = regexp.MustCompile(`(?:sealed under|encrypted with) another key|signed for another runtime|belongs to exactly one image|has got another key|identity did not match`)

// TestKeyLifecycleWithoutPolicy checks the table "Without a policy": keys are bound to one image, so updates make the data unreadable.
func TestKeyLifecycleWithoutPolicy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	y := newYearWorld(t, "")
	y.wantTable(t, y.playWithoutPolicy(t, kernelEvent, releaseEvent, firmwareEvent)) // the firmware is last, as it loses all data
}

// playWithoutPolicy starts all workloads without a policy. After each event it tries their new image, and then their old one.
func (y *yearWorld) playWithoutPolicy(t *testing.T, events ...yearEvent) (rows []yearRow) {
	y.openUsers(y.addTenant("shop", false), userKinds)
	startAndRead := func(c *column) error {
		if err := c.restart(syscall.SIGTERM); err != nil {
			return err
		}
		texts, err := c.read()
		if err == nil && !slices.Equal(texts, c.entries) {
			return fmt.Errorf("it has %q, want %q", texts, c.entries)
		}
		return err
	}
	for _, e := range events {
		old := y.version
		y.takeActs()
		e.play(y, false)
		withNew := y.failures(startAndRead)
		y.version = old
		withOld := y.failures(startAndRead)
		row := yearRow{event: e.name, outcomes: map[*column]string{}, acts: y.takeActs()}
		for _, c := range y.users() {
			for _, err := range []error{withNew[c], withOld[c]} {
				if err != nil && !otherKey.MatchString(err.Error()) {
					t.Errorf("%s: %s fails for another reason than its key: %v", e.name, c.id, err)
				}
			}
			switch {
			case withNew[c] == nil:
				row.outcomes[c] = dataKept
			case withOld[c] == nil:
				row.outcomes[c] = dataOldImage
				y.check(c.add("after " + e.name))
			default:
				row.outcomes[c] = dataLost
			}
		}
		rows = append(rows, row)
	}
	summarize(t, "without a policy", rows)
	return rows
}

// allPairs returns a sequence in which each event follows each event once: a de Bruijn sequence. No retirement comes before its rotation.
func allPairs() (walk []yearEvent) {
	for i, first := range yearEvents {
		walk = append(walk, first)
		for _, second := range yearEvents[i+1:] {
			walk = append(walk, first, second)
		}
	}
	return append(walk, yearEvents[0])
}

// TestKeyLifecyclePairs plays all ordered pairs of events. A restore uses the backups from before the event that it follows.
func TestKeyLifecyclePairs(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	y := newYear(t)
	walk := allPairs()
	page := repo.ReadFile(t, yearPage)
	var rows []yearRow
	played := map[[2]string]bool{}
	for i, e := range walk {
		if i+1 < len(walk) && walk[i+1].name == restoreEvent.name && e.name != restoreEvent.name {
			y.each((*column).save)
		}
		row := y.play(e, false)
		if i > 0 {
			rows = append(rows, row)
			played[[2]string{walk[i-1].name, e.name}] = true
		}
		if !withinPage(page, row.format(y.users())) {
			t.Errorf("the row logged above has another outcome or needs more roles than %s states", yearPage)
		}
		if t.Failed() {
			break
		}
	}
	summarize(t, fmt.Sprint(len(played), " pairs"), rows)
	if len(played) != len(yearEvents)*len(yearEvents) {
		t.Error("the test did not cover every ordered pair of events")
	}
	y.each(func(c *column) error { return errors.Join(c.restart(syscall.SIGTERM), c.verify()) })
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
	y := newYear(t)
	var rows []yearRow
	meetings, withoutNotice := 0, []string{}
	for _, e := range []yearEvent{
		moveEvent, releaseEvent, moveEvent, firmwareEvent, moveEvent, releaseEvent, recoveryEvent,
		moveEvent, releaseEvent, moveEvent, firmwareEvent, moveEvent, releaseEvent,
	} {
		row := y.play(e, false)
		for _, a := range row.acts {
			if a.statement {
				meetings++
			}
			if a.statement && a.duringOutage {
				withoutNotice = append(withoutNotice, e.name)
			}
		}
		rows = append(rows, row)
	}
	summarize(t, "the year", rows)
	result := fmt.Sprintf("The operators meet **%d times**, %d of them without notice", meetings, len(withoutNotice))
	t.Logf("%s: %q", result, withoutNotice)
	if meetings > 7 || !slices.Equal(withoutNotice, []string{recoveryEvent.name}) || !strings.Contains(repo.ReadFile(t, yearPage), result) {
		t.Errorf("want 7 meetings at most, only the recovery without notice, and these numbers in %s", yearPage)
	}
}

// releaseWithoutHolds is the last release whose cluster did not record who needs which version of a key.
const releaseWithoutHolds = "7247d04805bf203b3cdcbf6a9489672d4be8549c"

// TestKeyLifecycleAfterAnUpdate lets an earlier release write data before and after a rotation and a recovery. The current code must read
// all of that data, and keep it through another rotation and a retirement.
func TestKeyLifecycleAfterAnUpdate(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	y := newYearWorld(t, buildYearRelease(t))
	early, afterRotation, afterRecovery := y.addTenant("early", true), y.addTenant("rotated", true), y.addTenant("recovered", true)
	y.openUsers(early, userKinds)
	y.rotate(false)
	// In the earlier release, a rotation locks function hosts out of their existing projects, so skip these hosts. The one with files can still
	// accept a new project.
	write := func(label string) {
		y.each(func(c *column) error {
			if _, isHost := c.keyUser.(*hostUser); isHost && c.tenant == early {
				return nil
			}
			return c.add(label)
		})
	}
	write("after the rotation")
	late := early.users[slices.IndexFunc(early.users, func(c *column) bool { return c.kind.id == "host" })].secondProject()
	y.openUsers(afterRotation, userKinds)
	y.recoverCluster(false)
	write("after the recovery")
	y.check(late.add("after the recovery"))
	y.openUsers(afterRecovery, userKinds)
	written := len(late.entries)
	for _, c := range y.users() {
		written += len(c.entries)
	}

	// Update the nodes and the workloads to the current code.
	y.release = ""
	y.restartNodes(false)
	y.check(keepTrying(func() error {
		// The cluster's level, not a member's.
		if status := y.must("cluster", "status"); !regexp.MustCompile(fmt.Sprintf(`root generation \d+, feature level %d\b`, state.KnownLevel())).MatchString(status) {
			return fmt.Errorf("the feature level has not risen: %s", status)
		}
		return nil
	}))
	y.newKernel(false)
	y.each(func(c *column) error {
		if p, ok := c.keyUser.(interface{ adopt(string) error }); ok && c.tenant != afterRecovery {
			if err := p.adopt(map[*tenant]string{early: "1.1", afterRotation: "1.2"}[c.tenant]); err != nil {
				return err
			}
		}
		return c.verify()
	})
	y.check(late.verify())
	t.Logf("%d users have opened the %d entries of %.7s", len(y.users()), written, releaseWithoutHolds)
	y.each(func(c *column) error { return c.add("after the update") })

	y.openUsers(afterRecovery, policyKinds) // this policy was created before secrets existed

	y.rotate(false)
	for _, n := range y.tenants {
		const earlier = "build:" + api.EarlierBuilds // all workloads are updated, so the approvers can declare this holder gone
		if out, done := y.tryRetirement(n, n.counter-1); done || !strings.Contains(out, earlier) {
			t.Fatalf("want 'key retire' to refuse because of the earlier release's workloads, got:\n%s", out)
		}
		y.retireUpTo(n, n.counter-1, false, "--gone", earlier)
	}
	y.each(func(c *column) error {
		return errors.Join(c.restart(syscall.SIGTERM), c.add("after the retirement"), c.verify())
	})
	y.check(late.verify())
}

// secondProject restarts a function host, and deploys another project there.
func (c *column) secondProject() *column {
	c.y.check(c.restart(syscall.SIGTERM))
	h := &hostUser{storeUser: *c.stores(), project: c.id + "-late"}
	second := &column{keyUser: h, y: c.y, tenant: c.tenant, id: h.project}
	c.y.check(h.deploy())
	c.y.check(second.add("first"))
	return second
}

// adopt migrates a program to which the earlier release gave a new key at each rotation and recovery. Its key name now yields the newest
// version, which cannot decrypt the first entry. The function checks both remedies of docs/reference/guest.md: keep= gives the first key,
// and version=all gives every key.
func (p *programUser) adopt(first string) error {
	if _, err := p.read(); !errors.Is(err, errOtherKey) {
		return fmt.Errorf("the newest key on the first entry: %v", err)
	}
	key, err := p.run("format=hex,keep="+first, "cat k")
	if err != nil {
		return err
	}
	if texts, _ := p.readWith(key); len(texts) != 1 || texts[0] != p.c.entries[0] { // the second entry has the next key
		return fmt.Errorf("keep=%s opens %q", first, texts)
	}
	return p.reencrypt(false)
}

// buildYearRelease builds the earlier release's programs, and testdata/diary against that release's packages. It returns the suffix of
// their names.
func buildYearRelease(t *testing.T) string {
	needYearPrograms(t)
	source, suffix := repo.ExtractRelease(t, releaseWithoutHolds), "-"+releaseWithoutHolds[:7]
	dir := filepath.Join(source, "cmd/diary")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "main.go"), []byte(texttest.ReadFile(t, "testdata/diary/main.go")), 0o600)); err != nil {
		t.Fatal(err)
	}
	repo.BuildExtracted(t, source, releaseWithoutHolds, "claviger", "clavigerd-sim", "claviger-fn-sim", "diary")
	return suffix
}
