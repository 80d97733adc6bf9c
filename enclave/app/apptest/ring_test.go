package apptest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const fixedRingSeeds = 12

var (
	firstRingSeed = flag.Uint64("ring.seed", 1, "the first seed of TestRingKeepsItsPromises")
	ringSeedCount = flag.Uint64("ring.seeds", fixedRingSeeds, "the number of its sequences")
)

// TestRingKeepsItsPromises checks the four promises of package blobs, on generated sequences of calls, outages, delayed replies,
// rotations, revocations and restores. The node is real, and the time is fake. Every third sequence runs an app instead of the
// root package. The others also have streams, key pairs and a Sealer of package seal, and half of them a real agent with its streams and
// transit. ring_model_test.go has the expectations.
func TestRingKeepsItsPromises(t *testing.T) {
	testtier.Long(t)
	checked := map[string]int{}
	for seed := *firstRingSeed; seed < *firstRingSeed+*ringSeedCount; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inFakeTime(t, func(t *testing.T, network *hostNetwork) {
				s := newRingSequence(t, network, seed)
				if keys, ok := s.program.(*claviger.Keys); ok {
					s.addEntrances(keys)
					s.addPairEntrances(keys)
				}
				if seed%3 == 2 && runAgent != nil {
					s.startAgent()
				}
				for range 40 {
					s.playRandomStep()
					s.playOtherCalls()
				}
				for check := range s.checked {
					checked[check]++
				}
			})
		})
	}
	for _, check := range slices.Sorted(maps.Keys(checked)) {
		t.Logf("%d of %d sequences checked %s", checked[check], *ringSeedCount, check)
	}
	required := []string{checkedOutage, checkedRevocation, checkedDisabled, checkedRepair, checkedFlood, checkedState, checkedDelay}
	required = append(required, checkedStream, checkedRotatedStream, checkedReader, checkedSealer, checkedSigning, checkedEncrypting)
	if runAgent != nil {
		required = append(required, checkedAgentStream, checkedTransit)
	}
	for _, check := range required {
		if checked[check] == 0 && *ringSeedCount >= fixedRingSeeds {
			t.Errorf("no sequence checked %s", check)
		}
	}
}

// sealingProgram is a claviger.Keys or an app.App.
type sealingProgram interface {
	Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error)
	Unseal(ctx context.Context, blob, additionalData []byte) ([]byte, error)
	Ready() error
}

// ringSequence is one program with its cluster.
type ringSequence struct {
	ringModel
	random  *rand.Rand
	network *hostNetwork
	site    *Site
	policy  *Policy
	build   app.Config
	program sealingProgram

	otherRandom *rand.Rand  // for ring_streams_test.go, so that its calls do not change the events of a seed
	largeBlob   []byte      // of version 1
	entrances   []*entrance // other than the program's Seal
	streamers   []*streamer
	writers     []*sealingStream
	reading     *unsealingStream // may be nil

	blobs           [][]byte
	restoreSnapshot func() // nil without a snapshot
	atSnapshot      policyFacts
}

func newRingSequence(t *testing.T, network *hostNetwork, seed uint64) *ringSequence {
	s := &ringSequence{random: rand.New(rand.NewPCG(seed, 0)), network: network, site: New(exemptTB{t})}
	s.otherRandom = rand.New(rand.NewPCG(seed, 1))
	s.ringModel = newRingModel(t, seed%3 == 0)
	s.build = app.Config{Name: "orders"}
	s.policy = s.site.Policy(s.build)
	s.build.Policy = s.policy.Constraint()

	logged := s.build
	s.log = new(processtest.Log)
	logged.Logger = slog.New(slog.NewTextHandler(s.log, nil))
	if s.isApp {
		s.program = s.workloadMachine("m").Start(logged).App
	} else {
		s.program = mustGet(s.workloadMachine("m").Keys(logged))(t)
	}
	s.seal()
	return s
}

// workloadMachine returns a machine that outages affect.
func (s *ringSequence) workloadMachine(name string) *Machine {
	site := *s.site
	site.t = s.t
	return site.Machine(name)
}

func (s *ringSequence) playRandomStep() {
	isCut := s.outage != noOutage
	steps := []struct {
		weight   int
		possible bool
		play     func()
	}{
		{6, true, s.seal},
		{10, true, s.unsealAny},
		{5, true, s.waitBriefly},
		{1, true, s.waitLong},
		{4, isCut, s.waitLong},
		{5, true, s.settle},
		{3, !isCut, s.beginOutage},
		{4, isCut, s.endOutage},
		{3, true, s.rotate},
		{2, s.newest-1 > s.disabled, s.disable},
		{3, s.disabled > 0, s.enable},
		{2, s.allowed, s.revoke},
		{6, !s.allowed, s.allow},
		{1, s.restoreSnapshot == nil, s.takeSnapshot},
		{2, s.restoreSnapshot != nil, s.restoreWithLoss},
		{5, s.unconfirmed, s.confirm},
		{1, !isCut, s.flood},
		{3, s.isHealthy(), s.delayReplies},
	}
	var choices []func()
	for _, step := range steps {
		if step.possible {
			choices = append(choices, slices.Repeat([]func(){step.play}, step.weight)...)
		}
	}
	choices[s.random.IntN(len(choices))]()
}

// callContext has a deadline that outlasts a reconnection, but keeps the calls of an outage short.
func (s *ringSequence) callContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.t.Context(), 20*time.Second)
}

func (s *ringSequence) versionOf(blob []byte) uint64 {
	return mustGet(seal.Inspect(bytes.NewReader(blob)))(s.t).Version.Counter
}

func (s *ringSequence) seal() {
	ctx, cancel := s.callContext()
	defer cancel()
	s.note("seal")
	called := time.Now()
	blob, err := s.program.Seal(ctx, []byte("two chairs"), nil)
	s.judgeCallOfSeal(called, blob, err)
}

func (s *ringSequence) judgeCallOfSeal(called time.Time, blob []byte, err error) {
	if err != nil {
		s.judgeRefusedSeal(called, err)
		return
	}
	s.judgeSeal(called, s.versionOf(blob))
	s.blobs = append(s.blobs, blob)
}

func (s *ringSequence) unsealAny() { s.unseal(s.blobs[s.random.IntN(len(s.blobs))]) }

func (s *ringSequence) unseal(blob []byte) {
	ctx, cancel := s.callContext()
	defer cancel()
	s.note("unseal a blob of version %d", s.versionOf(blob))
	called := time.Now()
	text, err := s.program.Unseal(ctx, blob, nil)
	if err == nil && string(text) != "two chairs" {
		s.fail("Unseal has returned %q", text)
	}
	s.judgeUnseal(called, s.versionOf(blob), err)
}

func (s *ringSequence) wait(d time.Duration) {
	s.note("wait %v", d)
	time.Sleep(d)
}

func (s *ringSequence) waitBriefly() {
	s.wait([]time.Duration{time.Millisecond, 900 * time.Millisecond, time.Second, 4 * time.Second, 10 * time.Second}[s.random.IntN(5)])
}

func (s *ringSequence) waitLong() {
	s.wait(time.Duration(5+s.random.IntN(25)) * time.Minute)
	s.unsealAny()
}

func (s *ringSequence) settle() {
	s.wait(settlingTime)
	s.judgeState(s.program.Ready())
}

func (s *ringSequence) beginOutage() {
	kind := []outageKind{refusingOutage, silentOutage}[s.random.IntN(2)]
	s.network.setOutage(kind)
	s.change("begin an outage: "+string(kind), func() { s.outage = kind })
}

func (s *ringSequence) endOutage() {
	s.network.setOutage(noOutage)
	s.change("end the outage", func() { s.outage = noOutage })
	s.sometimesCallAfter(revocationDelay)
}

// rotate sometimes lets another replica seal a blob at once, which the program must open although its last answer is recent.
func (s *ringSequence) rotate() {
	s.policy.Rotate()
	s.change("rotate", func() { s.newest++ })
	if s.outage != noOutage || !s.allowed || s.unconfirmed || s.random.IntN(2) == 0 {
		return
	}
	replica := mustGet(s.workloadMachine("replica").Keys(s.build))(s.t)
	blob := mustGet(replica.Seal(s.t.Context(), []byte("two chairs"), nil))(s.t)
	mustSucceed(s.t, replica.Close())
	s.blobs = append(s.blobs, blob)
	s.unseal(blob)
}

// delayReplies changes the policy while the answer to a call is on its way. That answer must not hide the change from the next call.
func (s *ringSequence) delayReplies() {
	s.wait(leaseTime) // so that the call asks the cluster
	s.note("delay the replies to a call")
	release := s.network.delayReplies()
	delayed := s.chooseDelayedCall()
	var judge func()
	var call sync.WaitGroup
	call.Go(func() { judge = delayed() })
	s.wait(100 * time.Millisecond)

	if s.random.IntN(3) == 0 {
		s.policy.Allow()
		s.change("revoke", func() { s.allowed = false })
	} else {
		s.policy.Rotate()
		s.change("rotate", func() { s.newest++ })
	}
	s.wait([]time.Duration{leaseTime, 3 * time.Second}[s.random.IntN(2)])
	s.note("release the replies")
	release()
	call.Wait()
	judge()
	s.seal()
	s.checked[checkedDelay] = true
}

func (s *ringSequence) disable() {
	s.policy.Disable()
	s.change("disable", func() { s.disabled = s.newest - 1 })
	s.sometimesCallAfter(revocationDelay)
}

func (s *ringSequence) enable() {
	s.policy.Enable()
	s.change("enable", func() { s.disabled = 0 })
}

func (s *ringSequence) revoke() {
	s.policy.Allow()
	s.change("revoke", func() { s.allowed = false })
	s.sometimesCallAfter(revocationDelay)
}

// sometimesCallAfter makes calls at the moment from which a promise applies.
func (s *ringSequence) sometimesCallAfter(d time.Duration) {
	if s.random.IntN(2) == 0 {
		s.wait(d)
		s.unsealAny()
		s.seal()
	}
}

func (s *ringSequence) allow() {
	s.policy.Allow(s.build)
	s.change("allow", func() { s.allowed = true })
}

func (s *ringSequence) takeSnapshot() {
	s.restoreSnapshot = cutPowerAndTakeSnapshot(s.t, s.site)
	s.atSnapshot = s.policyFacts
	s.noteRestore("take a snapshot during a power cut", s.policyFacts)
}

func (s *ringSequence) restoreWithLoss() {
	s.restoreSnapshot()
	s.restoreSnapshot = nil
	restored := s.atSnapshot
	restored.unconfirmed = true
	s.noteRestore("restore the snapshot", restored)
	s.blobs = slices.DeleteFunc(s.blobs, func(blob []byte) bool { return s.versionOf(blob) > s.newest })
	s.sometimesCallAfter(leaseTime)
}

func (s *ringSequence) confirm() {
	confirmPolicy(s.t, s.policy)
	s.change("confirm", func() { s.unconfirmed = false })
}

// flood hands the program altered blobs, as the client of a web service can. Some of these clients hang up at once.
func (s *ringSequence) flood() {
	const count = 300
	s.note("unseal %d altered blobs", count)
	began := time.Now()
	before := countRequests(s.t, s.site)
	for range count {
		ctx, cancel := s.callContext()
		if s.random.IntN(10) == 0 {
			go cancel()
		}
		if _, err := s.program.Unseal(ctx, s.alteredBlob(), nil); err == nil {
			s.fail("an altered blob opens")
		}
		cancel()
	}
	s.judgeFlood(countRequests(s.t, s.site)-before, time.Since(began))
	if s.random.IntN(2) == 0 {
		s.rotate()
	}
}

func (s *ringSequence) alteredBlob() []byte {
	const generationAt, counterAt, rootAt, constraintAt = 40, 48, 56, 92 // see docs/reference/formats.md
	blob := slices.Clone(s.blobs[s.random.IntN(len(s.blobs))])
	blob[len(blob)-1] ^= 1
	switch kind := s.random.IntN(50); {
	case kind == 0:
		binary.BigEndian.PutUint64(blob[counterAt:], s.newest+1)
	case kind < 10:
		binary.BigEndian.PutUint64(blob[counterAt:], 1+s.random.Uint64N(s.newest))
	case kind < 20:
		binary.BigEndian.PutUint64(blob[counterAt:], s.random.Uint64())
	case kind < 30:
		binary.BigEndian.PutUint64(blob[generationAt:], s.random.Uint64())
	case kind < 40:
		binary.BigEndian.PutUint64(blob[rootAt:], s.random.Uint64())
	default:
		copy(blob[constraintAt+len("POLICY:"):], fmt.Sprintf("%016x", s.random.Uint64()))
	}
	return blob
}

// An idle agent polls every 4.85 seconds.
func TestIdleProgramSendsNoMoreRequestsThanAnAgent(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		const idle, agentInterval = 10 * time.Minute, 4850 * time.Millisecond
		s := newRingSequence(t, network, 1)
		before := countRequests(t, s.site)
		time.Sleep(idle)
		if got, limit := countRequests(t, s.site)-before, int(idle/agentInterval); got > limit {
			t.Errorf("%d requests in %v, want at most %d", got, idle, limit)
		}
	})
}

func TestFirstCallsNeedFewRequests(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		for _, c := range []struct {
			name  string
			limit int
			call  func()
		}{{"Unseal", 2, s.unsealAny}, {"Seal", 3, s.seal}} {
			before := countRequests(t, s.site)
			s.program = mustGet(s.workloadMachine("other").Keys(s.build))(t)
			c.call()
			got := countRequests(t, s.site) - before
			t.Logf("%d requests from the start to the first %s", got, c.name)
			if got > c.limit {
				t.Errorf("%d requests from the start to the first %s, want at most %d", got, c.name, c.limit)
			}
		}
	})
}

func TestOutageBeforeTheFirstCallDoesNotStopUnsealing(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		started := mustGet(s.workloadMachine("other").Keys(s.build))(t)
		network.setOutage(refusingOutage)
		ctx, cancel := s.callContext()
		defer cancel()
		mustGet(started.Unseal(ctx, s.blobs[0], nil))(t)

		time.Sleep(2 * time.Second)
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := started.Seal(ctx, nil, nil); err == nil || !strings.Contains(err.Error(), "connection refused") {
			t.Errorf("Seal with a short deadline: got %v, want an error that names the cause", err)
		}
	})
}

// The lease counts from the start of a question, and not from its answer.
func TestDelayedReplyDoesNotHideARotation(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		time.Sleep(2 * time.Second) // the lease of the first blob ends

		release := network.delayReplies()
		earlier := make(chan error)
		go func() {
			_, err := s.program.Seal(t.Context(), nil, nil)
			earlier <- err
		}()
		time.Sleep(100 * time.Millisecond) // the node answers with version 1
		s.policy.Rotate()
		time.Sleep(1200 * time.Millisecond)
		release()
		if err := <-earlier; err != nil {
			t.Fatalf("the call from before the rotation: %v", err)
		}

		blob := mustGet(s.program.Seal(t.Context(), nil, nil))(t)
		if got := s.versionOf(blob); got != 2 {
			t.Errorf("version of a blob from 1.2 s after the rotation = %d, want 2", got)
		}
	})
}

func TestKeyInUseOutlastsAShortOutage(t *testing.T) {
	testtier.Long(t)
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		const outageBegins, step = time.Hour - 10*time.Second, 10 * time.Second
		for age := time.Duration(0); age <= outageBegins+2*time.Minute; age += step {
			if age == outageBegins {
				s.beginOutage()
			}
			s.unsealAny()
			time.Sleep(step)
		}
		if !s.checked[checkedOutage] {
			t.Error("no call fell into the outage")
		}
	})
}

func TestKeysEndAnHourIntoAnOutage(t *testing.T) {
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		s.site.LoseCluster()
		s.beginOutage()
		for _, wait := range []time.Duration{survivedOutage, offlineLimit - survivedOutage + settlingTime} {
			s.wait(wait)
			s.unsealAny()
		}
		if !s.checked[checkedOutage] || !s.checked[checkedOffline] {
			t.Errorf("the calls have checked only %v", s.checked)
		}
	})
}

// The program's lease outlasts the restore, so it seals once more with the version that the cluster has lost.
func TestBlobOfALostRotationOpensOnceThatIsRepeated(t *testing.T) {
	testtier.Long(t)
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		s.takeSnapshot()
		s.policy.Rotate()
		time.Sleep(settlingTime)
		mustGet(s.program.Seal(t.Context(), nil, nil))(t)
		s.restoreSnapshot()
		blob := mustGet(s.program.Seal(t.Context(), nil, nil))(t)
		if version := s.versionOf(blob); version != 2 {
			t.Fatalf("the blob has version %d, want 2", version)
		}

		confirmPolicy(t, s.policy)
		time.Sleep(settlingTime)
		if _, err := s.program.Unseal(t.Context(), blob, nil); err == nil || !strings.Contains(err.Error(), "claviger repair") {
			t.Errorf("Unseal without the rotation: got %v, want an error that names the repair", err)
		}
		s.policy.Rotate()
		time.Sleep(settlingTime)
		mustGet(s.program.Unseal(t.Context(), blob, nil))(t)
	})
}

// No poll reveals a change of the policy's key names. Failed calls must not delay its correction.
func TestRenewalFollowsTheKeyNamesOfThePolicy(t *testing.T) {
	testtier.Long(t)
	inFakeTime(t, func(t *testing.T, network *hostNetwork) {
		s := newRingSequence(t, network, 1)
		document := mustGet(s.policy.documentFor([]app.Config{s.build}))(t)
		document.Keys = []govern.KeyRule{{Name: "orders/key/db"}}
		mustSucceed(t, s.policy.submitNextStatement(func(st *govern.Statement, _ *api.Policy) {
			st.Kind = govern.Change
			st.Document = document
		}))
		time.Sleep(32 * time.Minute)
		for range 20 {
			_, err := s.program.Unseal(t.Context(), s.blobs[0], nil)
			if !errors.Is(err, claviger.ErrDenied) || strings.Contains(err.Error(), "policy allow") {
				t.Fatalf("Unseal after the renewal: got %v, want ErrDenied without the advice to allow the build", err)
			}
		}
		s.policy.Allow(s.build) // with all key names
		time.Sleep(5 * time.Second)
		mustGet(s.program.Unseal(t.Context(), s.blobs[0], nil))(t)
	})
}
