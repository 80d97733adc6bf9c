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

// A sequence that contains one of these steps runs on a simulated AWS, with the node on an EC2 instance.
const (
	onInstances = "on-instances" // all workloads run on instances too
	inEnclaves  = "in-enclaves"  // apps and the agent run in Nitro Enclaves
)

// evidenceLifetime is longer than the validity of an AWS attestation document.
const evidenceLifetime = 3*time.Hour + time.Minute

// kindOf returns the kind of TEE in which the apps of a sequence run.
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

// measurementsOf returns an image's measurements, in the form in which a handover offer lists them.
func measurementsOf(image sim.Image) (code string) {
	if image.Kind == enclave.SGX {
		return fmt.Sprintf("%x", image.MREnclave())
	}
	for _, n := range map[enclave.Kind][]int{enclave.Nitro: attest.NitroPCRs(), enclave.NitroTPM: attest.NitroTPMPCRs()}[image.Kind] {
		code += fmt.Sprintf("%x", image.NitroPCR(n))
	}
	return code
}

// updateAWSFirmware restarts everything on new firmware, without a change of any policy. The only node needs a recovery for that.
func (w *world) updateAWSFirmware() bool {
	for _, wl := range w.workloads {
		wl.shutDown()
	}
	must(w.nodes.World.UpdateVMFirmware())
	return w.recoverAll()
}

// outliveEvidence lets all processes run until their attestation documents have expired.
func (w *world) outliveEvidence() bool {
	time.Sleep(evidenceLifetime)
	return true
}

// drawOnAWS generates a sequence for AWS, with a firmware update in its second half. Odd seeds use Nitro Enclaves.
func drawOnAWS(t *testing.T, seed uint64) sequence {
	s := drawSequence(seed, *length)
	s = slices.Insert(s, len(s)-rand.New(rand.NewPCG(seed, 1)).IntN(len(s)/2+1), parseSequence(t, "aws-firmware")...)
	return append(parseSequence(t, []string{onInstances, inEnclaves}[seed%2]), s...)
}

// Each kind of workload can still read its data after AWS has updated the firmware.
func TestNewFirmwareAtAWS(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	for _, text := range []string{onInstances, inEnclaves} {
		for _, kind := range workloadKinds {
			text += "; write " + kind.name
		}
		done := tally{}
		if err := playSequence(t, parseSequence(t, text+"; aws-firmware"), done, nil); err != nil || done[countStep+"write"] != len(workloadKinds) {
			t.Errorf("%s: %d writes succeeded, error %v; want one write for each workload, and no error", text, done[countStep+"write"], err)
		}
	}
}

// TestModelOnAWS plays the sequences of TestModel on AWS. TestNewFirmwareAtAWS makes sure that each workload works there.
func TestModelOnAWS(t *testing.T) {
	testtier.Release(t)
	wrapCryptsetup(t)
	expected := []string{countStolen + allWorkloads, countHidden + allWorkloads, countStep + onInstances, countStep + inEnclaves, countStep + "aws-firmware"}
	playSeeds(t, func(seed uint64) sequence { return drawOnAWS(t, seed) }, expected)
}

// The node and the workloads keep serving after their first attestation documents have expired.
func TestEvidenceExpiresOnAWS(t *testing.T) {
	testtier.Long(t)
	playUntilEvidenceExpires(t, onInstances, 1)
}

// TestDayOnAWS simulates 27 hours, in which the evidence expires nine times. The app and the agent run in enclaves, and the function
// host runs on an instance.
func TestDayOnAWS(t *testing.T) {
	testtier.Release(t)
	playUntilEvidenceExpires(t, inEnclaves, 9)
}

func playUntilEvidenceExpires(t *testing.T, place string, ends int) {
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
		newWorld(t, parseSequence(t, place+"; write map; write kv; write transit; write oldrun"), tally{}, nil).serveWhileEvidenceExpires(ends)
	})
}

// serveWhileEvidenceExpires checks that the node, an app, a function host and the agent keep running while their evidence expires several
// times. The backups and the handover offer from the first minute must still be usable afterwards.
func (w *world) serveWhileEvidenceExpires(times int) {
	app, host, agent, guest := w.workloadNamed("map"), w.workloadNamed("kv"), w.workloadNamed("transit"), w.workloadNamed("oldrun")
	writeAll := func() {
		for _, wl := range w.workloads {
			if !wl.addEntry(0) || !wl.verifyEntries() {
				failOnError(fmt.Errorf("%s fails at %s: %s", wl.name, time.Now(), wl.logText()))
			}
		}
	}
	processes := func() [3]*process {
		return [3]*process{app.program.(*mapApp).processes[0], host.program.(*project).hosts[0].process, agent.program.(*transit).agents[0]}
	}
	writeAll()
	if !app.backUp() || !host.backUp() {
		failOnError(errors.New("a backup is refused"))
	}
	_ = guest.handOver(false) // the error only reports that the offer awaits approval
	writeAll()
	first := processes()
	for range times {
		w.outliveEvidence()
		writeAll()
	}
	if processes() != first {
		failOnError(errors.New("a process has ended"))
	}
	if !w.settleOffers(func(string) bool { return true }) {
		failOnError(errors.New("the offer is gone"))
	}
	guest.ownBuild = 0
	w.runFinalAudit()
}
