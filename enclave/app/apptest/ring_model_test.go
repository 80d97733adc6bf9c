package apptest

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// The times that the documentation promises.
const (
	leaseTime       = time.Second
	revocationDelay = 10 * time.Second
	survivedOutage  = 30 * time.Minute
	offlineLimit    = time.Hour
	settlingTime    = 30 * time.Second // a poll, its timeout, and the two checks of an app's readiness
)

// What a sequence can check.
const (
	checkedOutage     = "that a key in use survives an outage"
	checkedOffline    = "that keys end an hour into an outage"
	checkedRevocation = "that a revoked build stops unsealing"
	checkedDisabled   = "that a disabled version stops unsealing"
	checkedFlood      = "the requests for altered blobs"
	checkedState      = "Ready and the log"
	checkedDelay      = "that a delayed reply hides no change"
	checkedRepair     = "that nothing is sealed before a repair"

	checkedStream        = "that a stream of the program stops"
	checkedAgentStream   = "that a stream of the agent stops"
	checkedRotatedStream = "that a rotation ends a stream"
	checkedReader        = "the pieces of an unsealing stream"
	checkedSealer        = "that package seal stops"
	checkedTransit       = "that transit stops"
)

// policyFacts is the cluster's true state.
type policyFacts struct {
	allowed, unconfirmed bool
	newest, disabled     uint64
}

// facts holds from a moment on.
type facts struct {
	policyFacts
	outage outageKind
	since  time.Time
}

// ringModel knows what has happened, and judges the program's calls by the promises alone.
type ringModel struct {
	facts
	t     *testing.T
	isApp bool
	log   *processtest.Log

	history    []facts         // the last one is current
	inUse      map[uint64]bool // the versions that the program has used, and that nothing has ended since
	maxLogged  int             // how many changes of its condition the program may have seen
	transcript []string
	checked    map[string]bool
}

func newRingModel(t *testing.T, isApp bool) ringModel {
	start := facts{policyFacts: policyFacts{allowed: true, newest: 1}}
	return ringModel{facts: start, t: t, isApp: isApp, history: []facts{start}, inUse: map[uint64]bool{}, checked: map[string]bool{}}
}

func (m *ringModel) note(format string, args ...any) {
	m.transcript = append(m.transcript, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (m *ringModel) fail(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s\nafter these steps (app: %t):\n%s\nwith this log:\n%s",
		fmt.Sprintf(format, args...), m.isApp, strings.Join(m.transcript, "\n"), m.log)
}

func (m *ringModel) change(step string, apply func()) {
	m.note("%s", step)
	before := m.facts
	apply()
	m.since = time.Now()
	m.history = append(m.history, m.facts)
	for version := range m.inUse {
		if !m.allowed || version <= m.disabled || version > m.newest {
			delete(m.inUse, version)
		}
	}
	if before.outage != noOutage && m.outage == noOutage && time.Since(m.outageBegan(len(m.history)-2)) > survivedOutage {
		clear(m.inUse)
	}
	if before.outage != m.outage || before.allowed != m.allowed || before.unconfirmed != m.unconfirmed {
		m.maxLogged++
	}
}

func (m *ringModel) noteRestore(step string, restored policyFacts) {
	m.change(step, func() { m.policyFacts = restored })
	m.maxLogged += 2 // the program may notice that the node was away
}

// outageBegan returns the start of the outage that history[i] is a part of. An interruption that is too short for a poll does not count.
func (m *ringModel) outageBegan(i int) time.Time {
	began := m.history[i].since
	for _, earlier := range slices.Backward(m.history[:i]) {
		if earlier.outage != noOutage {
			began = earlier.since
		} else if began.Sub(earlier.since) >= revocationDelay {
			break
		}
	}
	return began
}

// heldFor reports whether a condition has held without a break, from d before a call until now.
func (m *ringModel) heldFor(d time.Duration, called time.Time, condition func(facts) bool) bool {
	for i := len(m.history) - 1; i >= 0 && condition(m.history[i]); i-- {
		if !m.history[i].since.After(called.Add(-d)) {
			return true
		}
	}
	return false
}

func (f facts) isHealthy() bool { return f.outage == noOutage && f.allowed && !f.unconfirmed }

func (m *ringModel) judgeSeal(called time.Time, version uint64) {
	m.t.Helper()
	m.judgeCiphertext("the program", called, version)
	m.noteUse(version)
}

// judgeCiphertext has the rule for all new ciphertext: a single blob, a piece of a stream, its end, or a result of transit.
func (m *ringModel) judgeCiphertext(maker string, called time.Time, version uint64) {
	m.t.Helper()
	for what, condition := range map[string]func(facts) bool{
		"an outage":             func(f facts) bool { return f.outage != noOutage },
		"a revocation":          func(f facts) bool { return !f.allowed },
		"a rotation":            func(f facts) bool { return f.newest != version },
		"a restore with a loss": func(f facts) bool { return f.unconfirmed },
	} {
		if m.heldFor(leaseTime, called, condition) {
			m.fail("%s encrypts with version %d more than a second after %s", maker, version, what)
		}
	}
}

// judgeRefusal is like judgeRefusedSeal for the other entrances.
func (m *ringModel) judgeRefusal(maker, check string, called time.Time, recovery time.Duration, err error) {
	m.t.Helper()
	if m.heldFor(recovery, called, facts.isHealthy) && recovery != never {
		m.fail("%s fails although the cluster would serve it: %v", maker, err)
	}
	if errors.Is(err, errNoStableCode) {
		m.fail("%s: %v", maker, err)
	}
	m.checked[check] = true
}

func (m *ringModel) noteUse(version uint64) {
	if m.allowed && version > m.disabled && version <= m.newest && (m.outage == noOutage || m.inUse[version]) {
		m.inUse[version] = m.heldFor(revocationDelay, time.Now(), func(f facts) bool { return f.allowed && version > f.disabled }) ||
			m.inUse[version]
	}
}

func (m *ringModel) judgeRefusedSeal(called time.Time, err error) {
	m.t.Helper()
	if m.heldFor(leaseTime, called, facts.isHealthy) {
		m.fail("Seal fails although the cluster would serve it: %v", err)
	}
	if errors.Is(err, claviger.ErrUnconfirmed) {
		m.checked[checkedRepair] = true
	}
}

func (m *ringModel) judgeUnseal(called time.Time, version uint64, err error) {
	m.t.Helper()
	isCut := m.outage != noOutage
	isCovered := m.inUse[version] && (!isCut || called.Sub(m.outageBegan(len(m.history)-1)) <= survivedOutage)
	// A blob can be newer than the policy, if it was sealed within a second after a restore that lost a rotation.
	exists := version <= m.newest
	isServed := exists && m.heldFor(leaseTime, called, func(f facts) bool { return f.isHealthy() && version > f.disabled })
	if err != nil && (isCovered || isServed) {
		m.fail("version %d does not unseal (in use: %t): %v", version, isCovered, err)
	}
	if isCovered && isCut {
		m.checked[checkedOutage] = true
	}

	for check, mustFail := range map[string]bool{
		checkedRevocation: m.heldFor(revocationDelay, called, func(f facts) bool { return f.outage == noOutage && !f.allowed }),
		checkedDisabled:   m.heldFor(revocationDelay, called, func(f facts) bool { return f.outage == noOutage && version <= f.disabled }),
		checkedOffline:    m.heldFor(offlineLimit+settlingTime, called, func(f facts) bool { return f.outage != noOutage }),
	} {
		if mustFail && err == nil {
			m.fail("version %d unseals, but the test checks %s", version, check)
		}
		if mustFail {
			m.checked[check] = true
		}
	}
	if err == nil {
		m.noteUse(version)
	}
}

// judgeFlood allows a burst, one request for each version and root, and a steady rate. None of these depends on the number of blobs.
func (m *ringModel) judgeFlood(requests int, took time.Duration) {
	m.t.Helper()
	const burst, perVersion, perSecond = 35, 3, 2
	if limit := burst + perVersion*int(m.newest) + perSecond*int(took.Seconds()); requests > limit {
		m.fail("the altered blobs have caused %d requests in %v, want at most %d", requests, took, limit)
	}
	m.checked[checkedFlood] = true
}

var (
	conditionLine = regexp.MustCompile(`claviger: (the cluster is unavailable|the cluster refuses|the policy awaits|` +
		`the cluster is available|the cluster allows|the policy was repaired)`)
	versionsLine = regexp.MustCompile(`the key versions have changed" newest=(\d+) oldest=(\d+)`)
	// problemsByLine has the error of Ready for each line of the log that reports a problem.
	problemsByLine = map[string]error{
		"the cluster is unavailable": claviger.ErrUnavailable,
		"the cluster refuses":        claviger.ErrDenied,
		"the policy awaits":          claviger.ErrUnconfirmed,
	}
)

// judgeState compares Ready and the log with facts that have held for settlingTime.
func (m *ringModel) judgeState(ready error) {
	m.t.Helper()
	var logged error
	lines := conditionLine.FindAllStringSubmatch(m.log.String(), -1)
	for i, line := range lines {
		if i > 0 && line[1] == lines[i-1][1] {
			m.fail("%q was logged twice in a row", line[1])
		}
		logged = problemsByLine[line[1]]
	}
	if len(lines) > m.maxLogged {
		m.fail("%d changes of the condition were logged, but at most %d have happened", len(lines), m.maxLogged)
	}

	var want error
	switch {
	case m.outage != noOutage && logged == claviger.ErrDenied && len(m.inUse) == 0: // an outage does not lift a revocation
		want = claviger.ErrDenied
	case m.outage != noOutage:
		want = claviger.ErrUnavailable
	case !m.allowed:
		want = claviger.ErrDenied
	case m.unconfirmed:
		want = claviger.ErrUnconfirmed
	}
	if logged != want {
		m.fail("the log ends with the condition %v, want %v", logged, want)
	}
	appIsReady := want == nil || want == claviger.ErrUnconfirmed
	if (m.isApp && appIsReady != (ready == nil)) || (!m.isApp && !errors.Is(ready, want)) {
		m.fail("Ready = %v, but the condition is %v", ready, want)
	}
	if m.outage == noOutage && m.allowed {
		m.judgeLoggedVersions()
	}
	m.checked[checkedState] = true
}

func (m *ringModel) judgeLoggedVersions() {
	m.t.Helper()
	logged := "1 1"
	for _, line := range versionsLine.FindAllStringSubmatch(m.log.String(), -1) {
		if next := line[1] + " " + line[2]; next != logged {
			logged = next
		} else {
			m.fail("the versions %s were logged twice in a row", logged)
		}
	}
	if want := fmt.Sprint(m.newest, m.disabled+1); logged != want {
		m.fail("the log ends with the versions %s, want %s", logged, want)
	}
}
