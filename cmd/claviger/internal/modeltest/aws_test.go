//go:build linux

package modeltest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// One of these steps puts a whole sequence on AWS. The node then runs on an instance.
const (
	onInstances = "on-instances" // all users do too
	inEnclaves  = "in-enclaves"  // apps and the agent run in Nitro Enclaves
)

// evidenceLife is above the life of each document of AWS.
const evidenceLife = 3*time.Hour + time.Minute

// kindOf returns the kind of the apps in a sequence.
func kindOf(s sequence) enclave.Kind {
	for _, next := range s {
		switch next.kind.name {
		case onInstances:
			return enclave.NitroTPM
		case inEnclaves:
			return enclave.Nitro
		}
	}
	return enclave.SGX
}

// measurementsOf returns the code of an image, as an offer names it.
func measurementsOf(image sim.Image) (code string) {
	if image.Kind == enclave.SGX {
		return fmt.Sprintf("%x", image.MREnclave())
	}
	for _, n := range map[enclave.Kind][]int{enclave.Nitro: attest.NitroPCRs(), enclave.NitroTPM: attest.NitroTPMPCRs()}[image.Kind] {
		code += fmt.Sprintf("%x", image.NitroPCR(n))
	}
	return code
}

// updateAWSFirmware restarts everything on new firmware. Nobody changes a policy. The only node comes back by a recovery.
func (w *world) updateAWSFirmware() bool {
	for _, u := range w.users {
		u.shutDown()
	}
	must(w.nodes.World.UpdateVMFirmware())
	return w.recoverAll()
}

// outliveEvidence lets all processes run until each document has ended.
func (w *world) outliveEvidence() bool {
	time.Sleep(evidenceLife)
	return true
}

// drawOnAWS draws a sequence, and puts new firmware into its second half. Every second seed uses enclaves.
func drawOnAWS(t *testing.T, seed uint64) sequence {
	s := drawSequence(seed, *length)
	s = slices.Insert(s, len(s)-rand.New(rand.NewPCG(seed, 1)).IntN(len(s)/2+1), parseSequence(t, "aws-firmware")...)
	return append(parseSequence(t, []string{onInstances, inEnclaves}[seed%2]), s...)
}

// TestNewFirmwareAtAWS lets each user write before new firmware, and read afterwards.
func TestNewFirmwareAtAWS(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	for _, text := range []string{onInstances, inEnclaves} {
		for _, kind := range userKinds {
			text += "; write " + kind.name
		}
		done := tally{}
		if err := play(t, parseSequence(t, text+"; aws-firmware"), done, nil); err != nil || done[countStep+"write"] != len(userKinds) {
			t.Errorf("%s: %d writes: %v", text, done[countStep+"write"], err)
		}
	}
}

// TestModelOnAWS plays the sequences of TestModel on AWS. TestNewFirmwareAtAWS makes sure that each user works there.
func TestModelOnAWS(t *testing.T) {
	testtier.Release(t)
	wrapCryptsetup(t)
	expected := []string{countStolen + allUsers, countHidden + allUsers, countStep + onInstances, countStep + inEnclaves, countStep + "aws-firmware"}
	playSeeds(t, func(seed uint64) sequence { return drawOnAWS(t, seed) }, expected)
}

// TestEvidenceEndsOnAWS lets the evidence of the node and of all users end once.
func TestEvidenceEndsOnAWS(t *testing.T) {
	testtier.Long(t)
	playHours(t, onInstances, 1)
}

// TestDayOnAWS lasts 27 hours. The app and the agent run in enclaves, and the function host runs on an instance.
func TestDayOnAWS(t *testing.T) {
	testtier.Release(t)
	playHours(t, inEnclaves, 9)
}

func playHours(t *testing.T, place string, ends int) {
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			switch caught := recover().(type) {
			case nil:
			case failure:
				t.Error(caught.error)
			default:
				panic(caught)
			}
		}()
		newWorld(t, parseSequence(t, place+"; write map; write kv; write transit; write oldrun"), tally{}, nil).serveUntilEvidenceEnds(ends)
	})
}

// serveUntilEvidenceEnds lets the node, an app, a function host and the agent run while their evidence ends several times. Afterwards the
// backups and the offer of a handover from the first minute must still serve.
func (w *world) serveUntilEvidenceEnds(times int) {
	app, host, agent, guest := w.user("map"), w.user("kv"), w.user("transit"), w.user("oldrun")
	writeAll := func() {
		for _, u := range w.users {
			if !u.addEntry(0) || !u.verify() {
				check(fmt.Errorf("%s fails at %s: %s", u.name, time.Now(), u.logged()))
			}
		}
	}
	processes := func() [3]*process {
		return [3]*process{app.program.(*mapApp).processes[0], host.program.(*project).hosts[0].process, agent.program.(*transit).agents[0]}
	}
	if writeAll(); !app.backUp() || !host.backUp() {
		check(errors.New("a backup is refused"))
	}
	_ = guest.handOver(false) // it says that the offer waits
	writeAll()
	first := processes()
	for range times {
		w.outliveEvidence()
		writeAll()
	}
	if processes() != first {
		check(errors.New("a process has ended"))
	}
	if !w.settleOffers(func(string) bool { return true }) {
		check(errors.New("the offer is gone"))
	}
	guest.ownBuild = 0
	w.audit()
}
