//go:build linux

package modeltest

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	firstSeed    = flag.Uint64("model.seed", 1, "the first seed")
	seeds        = flag.Uint64("model.seeds", fewSeeds, "how many sequences to draw")
	length       = flag.Int("model.steps", 40, "steps in a sequence")
	failures     = flag.Int("model.failures", 1, "stop after this many failures")
	shrinks      = flag.Bool("model.shrink", true, "shrink each failure")
	onlyWorkload = flag.String("model.user", "", "skip the seeds whose main user has another name")
	replay       = flag.String("model.replay", "", "play this sequence, or several with | between them, and log each command")
)

// The kinds of failures.
var (
	errWrongKey = errors.New("a workload got a wrong key, without a refusal")
	errLost     = errors.New("data is lost")
	errLeaked   = errors.New("a revoked build reads new data")
	errNewRoot  = errors.New("data depends on a root that nobody has signed for")
	errRefused  = errors.New("a step that must work has failed")
)

// rareSequences has a fixed sequence for each event that random sequences can miss, by the event's name in the tally.
var rareSequences = map[string]string{
	countExpectedRefusal:                             "write secret; recover-from-copy; read secret",
	countStep + "retire-gone-lost":                   "write secret; recover-from-copy; repair; rotate; retire-gone-lost",
	countStep + "key-moved-all-asked":                "write run; rotate; disable 1; read run; key-moved-all-asked",
	countStep + "restore-again":                      "write map; recover-from-copy; repair; write map; restore-again",
	countStep + "copy-disk":                          "write disk; recover; copy-disk disk",
	countStep + "swap-record":                        "write appkey; swap-record appkey",
	countStep + "replay-record":                      "write recordrun; rotate; moved recordrun; replay-record recordrun",
	countStep + "delete-record":                      "write appkey; rotate; moved appkey; delete-record appkey",
	countStep + "moved-by-old-build":                 "write appkey; rotate; moved-by-old-build appkey",
	countStep + "restore-first-map":                  "write twomaps; write twomaps; backup twomaps; rotate; moved twomaps; write twomaps; write twomaps; restore-first-map twomaps",
	countStep + "restore-second-map":                 "write twomaps; write twomaps; backup twomaps; rotate; moved twomaps; write twomaps; write twomaps; restore-second-map twomaps",
	countStep + "end-build-lost":                     "write transit; recover-from-copy; repair; end-build-lost; rotate; write transit; read transit; retire",
	countRemedy + "the version that a refusal names": "write versionrun; backup versionrun; rotate; moved versionrun",
	countRemedy + "the move that repair prints":      "rotate; copy-node; rotate; write recordrun; recover-from-copy",
	countRemedy + "a move to a candidate":            "rotate; copy-node; rotate; write run; recover-from-copy",
	countRemedy + "a reported root":                  "rotate; write exact; lose-journal; unnoticed-loss",
	countRemedy + "a start of the old build":         "handover oldrun; write oldrun; lose-policy",
	countRemedy + "a postponed handover":             "write oldseal; handover oldseal; backup oldseal; rotate; restore oldseal; recover-from-copy",
	countLimit + string(limitRevoked):                "write oldseal; handover oldseal; backup oldseal; shut-out; rotate; restore oldseal; recover-from-copy",
	countLimit + string(limitUnnoticed):              "rotate; write run; unnoticed-loss; read run",
	countLimit + string(limitRestored):               "write run; backup run; rotate; moved run",
	countLimit + string(limitUnseenMove):             "write run; copy-node; rotate; moved run; recover-from-copy",
	countLimit + string(limitKeyMaterial):            "write run; lose-journal; lose-policy",
}

// TestModel plays random sequences, or those of -model.replay.
func TestModel(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	defer debug.SetGCPercent(debug.SetGCPercent(300)) // the heap is small
	if *replay != "" {
		for text := range strings.SplitSeq(*replay, "|") {
			if err := playSequence(t, parseSequence(t, text), tally{}, t.Logf); err != nil {
				t.Errorf("FAILED %s\n%v", text, err)
			}
		}
		return
	}
	playSeeds(t, func(seed uint64) sequence { return drawSequence(seed, *length) }, expectedCounts())
}

func TestRareSequences(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	for count, text := range rareSequences {
		done := tally{}
		err := playSequence(t, parseSequence(t, text), done, nil)
		endedEarly := done[countAudited] == 0 && !strings.HasPrefix(count, countLimit)
		if err != nil || done[count] == 0 || endedEarly {
			t.Errorf("%s: want %q: %v\n%s", text, count, err, done)
		}
	}
}

// For each kind of workload, the attacker reads an old entry and fails on a new one. This shows that the check for leaks works for all
// of them, which random sequences do not guarantee.
func TestLeakCheckWorksForEachWorkload(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	for _, kind := range workloadKinds {
		text := "write USER; shut-out; write USER; rotate; wait; moved USER; write USER"
		if kind.withoutPolicy {
			text = "write USER; handover USER; " + text
		}
		text = strings.ReplaceAll(text, "USER", kind.name)
		done := tally{}
		if err := playSequence(t, parseSequence(t, text), done, nil); err != nil || done[countStolen+kind.name] == 0 || done[countHidden+kind.name] == 0 {
			t.Errorf("%s: want an old entry that the thief reads, and a new one that it cannot read: %v\n%s", text, err, done)
		}
	}
}

func TestEachStepIsDrawn(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(manySeeds) {
		for _, step := range drawSequence(seed, *length) {
			drawn[step.kind.name] = true
		}
	}
	for _, kind := range stepKinds {
		if kind.weight > 0 && !drawn[kind.name] {
			t.Errorf("no sequence has the step %s", kind.name)
		}
	}
}

// playSeeds plays the drawn sequences. Together they must reach each expected count.
func playSeeds(t *testing.T, draw func(seed uint64) sequence, expected []string) {
	done := tally{}
	for seed, failed := *firstSeed, 0; seed < *firstSeed+*seeds && failed < *failures; seed++ {
		if *onlyWorkload != "" && mainWorkload(seed).name != *onlyWorkload {
			continue
		}
		if played := seed - *firstSeed; played > 0 && played%50 == 0 {
			t.Logf("%d sequences played, %d failed", played, failed)
		}
		drawn := draw(seed)
		if err := playSequence(t, drawn, done, nil); err != nil {
			failed++
			t.Errorf("seed %d: %v\ndrawn: %s", seed, err, drawn)
			if *shrinks {
				shortest, err := shrinkSequence(drawn, err, func(s sequence) error { return playSequence(t, s, tally{}, nil) })
				t.Errorf("shrunk to %d steps: -model.replay '%s'\n%v", len(shortest), shortest, err)
			}
		}
	}
	t.Logf("%d sequences of %d steps:\n%s", *seeds, *length, done)
	if t.Failed() || *seeds < fewSeeds || *onlyWorkload != "" {
		return
	}
	if audited := uint64(done[countAudited]); audited*3 < *seeds*2 {
		t.Errorf("limits have ended more than a third of the sequences: only %d reached the final audit", audited)
	}
	for _, name := range expected {
		if done[name] == 0 {
			t.Errorf("no sequence has reached %q", name)
		}
	}
}

// TestSequencesThatHaveFailed replays minimal sequences that once found a bug, and that the default seeds do not generate.
func TestSequencesThatHaveFailed(t *testing.T) {
	testtier.Long(t)
	for _, text := range []string{
		"plant-handover; write dataless; reject-handover; rotate; write-at-second-instance dataless",
		"write dataless; rotate; recover-from-copy",
		"write twomaps; rotate; write twomaps; backup twomaps; recover-from-copy",
		"write appkey; rotate; moved appkey; backup appkey; recover-from-copy",
		"write oldkey; handover oldkey; backup oldkey; rotate; restore oldkey; recover-from-copy",
		"write recordrun; rotate; rotate; key-moved recordrun; write recordrun; retire-counter 2; replay-record recordrun",
		"write appkey; recover-from-copy; confirm-too-early",
		"write oldseal; handover oldseal; recover-from-copy",
		"rotate; write oldkey; handover oldkey; recover-from-copy",
		"rotate; write oldseal; handover oldseal; shut-out; rotate; recover-from-copy",
		"write oldseal; handover oldseal; plant-handover",
		"shut-out; write oldseal; handover oldseal; recover-from-copy",
		"write appkey; recover; rotate; moved appkey; recover-from-copy",
		"rotate; write oldkey; handover oldkey; backup oldkey; moved oldkey; retire; restore oldkey",
		"write oldkey; handover oldkey; backup oldkey; restore oldkey; recover-from-copy",
		"write oldseal; handover oldseal; backup oldseal; restore oldseal; recover-from-copy",
		"rotate; write projectkey; recover-from-copy; confirm-too-early; recover",
		"write-at-second-instance dataless; move-machine dataless; rotate; backup dataless; retire-gone dataless",
		"write oldrun; handover oldrun; recover-from-copy",
		"handover oldrun; write oldrun; recover-from-copy",
		"write appkey; rotate; key-moved appkey; recover-from-copy; confirm-too-early",
		"moved dataless; rotate; write dataless; retire",
		"rotate; write oldkey; handover oldkey; backup oldkey; key-moved-too-early oldkey",
		"write oldkey; handover oldkey; recover-from-copy; repair; recover-from-copy",
		"write oldkey; recover; plant-handover; handover oldkey",
		"write dataless; rotate; key-moved dataless; write-at-second-instance dataless",
		"write oldrun; recover-from-copy",
		"write oldrun; lose-policy; lose-policy",
		"write oldrun; handover oldrun; recover; lose-policy",
		"recover; write oldrun; handover oldrun; recover-from-copy",
		"write-at-second-instance dataless; recover-from-copy; rotate",
		"copy-node; rotate; write-at-second-instance dataless; recover-from-copy; repair; rotate",
		"write nomap; copy-node; rotate; key-moved nomap; recover-from-copy; restart-and-read nomap",
		"write run; lose-policy",
		"write run; lose-policy-unnoticed",
		"write run; recover-from-copy; confirm-too-early; lose-policy",
		"write appkey; rotate; copy-node; moved appkey; recover-from-copy; repair; restart-and-read appkey; backup appkey; rotate; moved appkey; " +
			"restore appkey; restore-again; restart-and-read appkey",
		"shut-out; write run; recover-from-copy; confirm-too-early; repair",
		"write run; lose-policy; repair; unnoticed-loss; lose-policy; repair; unnoticed-loss; recover-from-copy; repair",
		"write oldkey; recover; plant-handover; copy-node; handover oldkey; recover-from-copy",
		"write recordrun; backup recordrun; rotate; moved recordrun",
		"write olddataless; handover olddataless",
		"rotate; write twomaps; recover-from-copy",
		"shut-out; write secret; shut-out; recover-from-copy",
		"shut-out; new-build; recover-from-copy; shut-out",
		"write appseal; unnoticed-loss; rotate; repair; restart-and-read appseal; retire",
		"moved twomaps; rotate; key-moved twomaps; disable 1; write twomaps; recover-from-copy",
		"moved twomaps; rotate; key-moved twomaps; disable 1; write twomaps; swap-record twomaps; recover-from-copy",
		"rotate; moved appkey; rotate; key-moved appkey; write appkey; lose-journal; unnoticed-loss",
		"write kv; rotate; fn-move kv; backup kv; recover-from-copy; lose-journal; restore kv",
		"rotate; write transit; key-moved transit; recover-from-copy; confirm-too-early; moved transit; recover-from-copy",
		"write transit; rotate; key-moved transit; recover-from-copy; confirm-too-early; restart transit; write transit",
		"write transit; backup transit; rotate; key-moved transit; restore transit; recover-from-copy; repair; restart-and-read transit",
		"write transit; backup transit; rotate; moved transit; copy-node; restore transit; recover-from-copy; repair; restart-and-read transit",
		"write transit; backup transit; rotate; moved transit; copy-node; restore transit; unnoticed-loss; restart-and-read transit",
		"write appkey; backup appkey; rotate; key-moved appkey; restore appkey; recover-from-copy; repair; restart-and-read appkey",
		"write twomaps; backup twomaps; rotate; key-moved twomaps; restore twomaps; recover-from-copy; repair; restart-and-read twomaps",
		"write appkey; copy-node; rotate; moved appkey; write appkey; backup appkey; write appkey; recover-from-copy; repair; restart-and-read appkey; rotate; moved appkey",
		"write appkey; backup appkey; rotate; key-moved appkey; restore appkey; recover-from-copy; repair; restart-and-read appkey; restore appkey; read appkey",
		// This is seed 1098 in full. Its data also needs a version whose retirement was lost.
		"write transit; restart exact; write exact; write exact; write exact; restart transit; write transit; read transit; read transit; restart exact; " +
			"write transit; read transit; write transit; rotate; key-moved exact; copy-node; rotate; key-moved transit; moved exact; rotate; write transit; " +
			"retire; backup exact; rotate; key-moved transit; recover-from-copy; rotate; wait; recover; confirm-too-early; read transit; moved transit; " +
			"recover-from-copy; moved transit; repair; repair; restart-and-read transit; confirm-too-early; rotate; read transit",
	} {
		done := tally{}
		if err := playSequence(t, parseSequence(t, text), done, nil); err != nil || done[countAudited] == 0 {
			t.Errorf("%s: error %v, want the sequence to pass the final audit:\n%s", text, err, done)
		}
	}
}

// tally counts steps and checks by their names.
type tally map[string]int

func (c tally) String() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(c)) {
		fmt.Fprintf(&b, "%7d %s\n", c[name], name)
	}
	return b.String()
}

// expectedCounts names what must have happened at least once. Otherwise the test could pass because everything is refused.
func expectedCounts() []string {
	names := []string{countStolen + allWorkloads, countHidden + allWorkloads, countRefusedRetirement, countSignedLoss}
	names = append(names, countLostInEpoch, countDuringRepair, countRemedy+"an operators' statement")
	if *seeds >= manySeeds {
		names = append(names, countLostEpoch, countTampered+"appkey", countTampered+"recordrun", countRemedy+"a secret", countRemedy+"an accepted store",
			countRemedy+"a move to the reported version")
	}
	for _, kind := range stepKinds {
		if _, rare := rareSequences[countStep+kind.name]; !rare && (kind.weight > 2 || (kind.weight > 0 && *seeds >= manySeeds)) {
			names = append(names, countStep+kind.name)
		}
	}
	for _, kind := range workloadKinds {
		if *seeds >= 2*fewSeeds { // a limit can end a workload's only sequence
			names = append(names, countOpened+kind.name)
		}
	}
	return names
}

// fewSeeds give each workload a sequence. A shorter run is for debugging, and does not check the counts.
const fewSeeds = 35

// manySeeds are enough to carry out the rare steps too.
const manySeeds = 500

// The names in a tally.
const (
	countStep              = "steps carried out: "
	countTried             = "steps drawn: "
	countOpened            = "entries opened by "
	countStolen            = "old entries that an attacker has read, of "
	countHidden            = "new entries that an attacker could not read, of "
	countLimit             = "sequences ended by a limit: "
	countTampered          = "records deleted or replaced, of "
	countAudited           = "sequences that passed the final audit"
	countRemedy            = "remedies: "
	countLostEpoch         = "losses of a whole epoch"
	countLostInEpoch       = "losses within an epoch"
	countDuringRepair      = "steps between a loss and the end of its repair"
	allWorkloads           = "all workloads"
	countRefusedRetirement = "retirements given up for a holder"
	countSignedLoss        = "entries whose loss the approvers have signed"
	countExpectedRefusal   = "reads refused until an enable or a repair"
)

// step is one event of a sequence. Every order of steps is valid, because a step that does not apply does nothing.
type step struct {
	kind     *stepKind
	workload string // empty unless the kind is about a workload
	number   uint64 // zero unless the kind takes one
}

type sequence []step

func (s step) String() string {
	text := strings.TrimSpace(s.kind.name + " " + s.workload)
	if s.kind.ofCounter != nil {
		text += fmt.Sprint(" ", s.number)
	}
	return text
}

func (s sequence) String() string {
	texts := make([]string, len(s))
	for i := range s {
		texts[i] = s[i].String()
	}
	return strings.Join(texts, "; ")
}

func stepNamed(name string) *stepKind {
	if at := slices.IndexFunc(stepKinds, func(k stepKind) bool { return k.name == name }); at >= 0 {
		return &stepKinds[at]
	}
	return nil
}

// mainWorkload returns the kind of workload on which a seed concentrates. Consecutive seeds cycle through all kinds, and then once more
// through those whose data does not name its key version.
func mainWorkload(seed uint64) *workloadKind {
	var all, pinned []*workloadKind
	for i := range workloadKinds {
		all = append(all, &workloadKinds[i])
		if workloadKinds[i].pinned {
			pinned = append(pinned, &workloadKinds[i])
		}
	}
	all = append(all, pinned...)
	return all[seed%uint64(len(all))]
}

func parseSequence(t *testing.T, text string) (s sequence) {
	for line := range strings.SplitSeq(text, ";") {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		next := step{kind: stepNamed(name)}
		if next.kind == nil {
			t.Fatalf("there is no step %q", name)
		}
		if next.kind.ofWorkload != nil {
			next.workload = rest
		} else if _, err := fmt.Sscan(rest, &next.number); err != nil && next.kind.ofCounter != nil {
			t.Fatalf("the step %s needs a number: %v", name, err)
		}
		s = append(s, next)
	}
	return s
}

// drawSequence generates a random sequence with a few workloads and a random subset of the optional steps. If every sequence had all
// of them, some holder would block nearly every retirement, and the later stages of the key lifecycle would not be reached.
func drawSequence(seed uint64, steps int) (s sequence) {
	random := rand.New(rand.NewPCG(seed, 0))
	workloads := []*workloadKind{mainWorkload(seed)}
	for len(workloads) < 5 && random.IntN(5) < 2 {
		workloads = append(workloads, workloads[0], &workloadKinds[random.IntN(len(workloadKinds))])
	}
	var weighted []*stepKind
	for i, kind := range stepKinds {
		if kind.always || (random.IntN(2) > 0 && (!kind.rare || random.IntN(2) > 0)) {
			weighted = append(weighted, slices.Repeat([]*stepKind{&stepKinds[i]}, kind.weight)...)
		}
	}
	firstWorkloadStep := max(random.IntN(20)-10, 0) // in about half of the sequences, the policy changes before any workload starts
	for drawn := map[string]bool{"": true}; len(s) < steps; {
		kind, workload := weighted[random.IntN(len(weighted))], workloads[random.IntN(len(workloads))]
		if len(s) > 0 && s[len(s)-1].kind.then != nil && random.IntN(2) == 0 {
			then := s[len(s)-1].kind.then
			kind = stepNamed(then[random.IntN(len(then))])
		}
		wrongWorkload := kind.only != nil && !kind.only(workload)
		tooEarly := kind.ofWorkload != nil && len(s) < firstWorkloadStep
		if !drawn[kind.after] || wrongWorkload || tooEarly {
			continue
		}
		next := step{kind: kind}
		if kind.ofWorkload != nil {
			next.workload = workload.name
		} else if kind.ofCounter != nil {
			next.number = []uint64{0, 1, 1, 1, 2, 3}[random.IntN(6)]
		}
		s = append(s, next)
		drawn[kind.name] = true
		drawn[kind.group] = true
	}
	return s
}

// shrinkSequence removes steps as long as the sequence still fails in the same way. No single step of the result can be removed.
func shrinkSequence(s sequence, failure error, play func(sequence) error) (sequence, error) {
	kinds := []error{errWrongKey, errLost, errLeaked, errNewRoot, errRefused}
	kind := kinds[slices.IndexFunc(kinds, func(kind error) bool { return errors.Is(failure, kind) })]
	tried := map[string]bool{}
	without := func(drop func(at int) bool) {
		var shorter sequence
		for at := range s {
			if !drop(at) {
				shorter = append(shorter, s[at])
			}
		}
		if len(shorter) == len(s) || tried[shorter.String()] {
			return
		}
		tried[shorter.String()] = true
		if err := play(shorter); errors.Is(err, kind) {
			s, failure = shorter, err
		}
	}
	var last int
	if _, err := fmt.Sscanf(failure.Error(), "at step %d", &last); err == nil {
		s = s[:last]
	}
	for _, workload := range workloadKinds {
		without(func(at int) bool { return s[at].workload == workload.name })
	}
	for size := max(len(s)/2, 1); ; size = max(size/2, 1) {
		before := len(s)
		for end := len(s); end >= size; end -= size {
			without(func(at int) bool { return at >= end-size && at < end })
		}
		if size == 1 && len(s) == before {
			return s, failure
		}
	}
}

func TestShrinkKeepsOnlyWhatTheFailureNeeds(t *testing.T) {
	long := parseSequence(t, "wait; write run; disable 3; rotate; read run; rotate; retire; wait")
	shortest, err := shrinkSequence(long, errLost, func(s sequence) error {
		if !strings.Contains(s.String(), "write run") {
			return errRefused // another failure must not take its place
		}
		if _, later, _ := strings.Cut(s.String(), "disable 3"); strings.Contains(later, "retire") {
			return errLost
		}
		return nil
	})
	if want := "write run; disable 3; retire"; shortest.String() != want || err != errLost {
		t.Errorf("shrunk to %q with the error %v, want %q and errLost", shortest, err, want)
	}
}

// failure is the panic value that fails a sequence.
type failure struct{ error }

// playSequence runs a sequence in a new world, and then the final audit. Logf may be nil.
func playSequence(t *testing.T, s sequence, done tally, logf func(string, ...any)) (err error) {
	synctest.Test(t, func(t *testing.T) {
		at := "the start"
		defer func() {
			switch caught := recover().(type) {
			case nil:
			case limit:
				done[countLimit+string(caught)]++
				if logf != nil {
					logf("at %s: a stated limit: %s", at, caught)
				}
			case failure:
				err = fmt.Errorf("at %s: %w", at, caught.error)
			default:
				panic(caught)
			}
		}()
		w := newWorld(t, s, done, logf)
		for i, next := range s {
			at = fmt.Sprintf("step %d, %s", i+1, next)
			w.logf("== %s", at)
			if w.past.unrepaired {
				done[countDuringRepair]++
			}
			done[countTried+next.kind.name]++
			if w.takeStep(next) {
				done[countStep+next.kind.name]++
			}
			synctest.Wait()
		}
		at = "the final audit"
		w.logf("== %s", at)
		w.runFinalAudit()
		done[countAudited]++
	})
	return err
}
