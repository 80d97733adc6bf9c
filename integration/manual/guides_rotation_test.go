package manual

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
)

// This file has the steps of TestGuidesLoseNothing that rotate and retire key versions. guides_test.go has the overview and the terms.

// rotateKeys follows the rotation guide: it creates a version, has each workload re-encrypt its data, and disables the old version.
func (s *guideScenario) rotateKeys() {
	s.createVersion()
	s.backUpAt(atNewVersion)
	s.awaitStores()
	for _, item := range s.guest.items {
		s.checkItem(item)
	}
	if s.checkItem(s.guest.items[0]) {
		s.moveToNewDisk()
	}
	s.resealBlobs()
	s.reencryptPrograms()
	s.reader.followSteps(s.reader.readSteps(rotationGuide, "Re-encrypt the data", "Disable the old version"), nil)
	s.backUpAt(atRotationEnd)
}

func (s *guideScenario) createVersion() {
	s.host.rotationsDone = strings.Count(s.host.process.Output(), storesMoved)
	s.reader.followSteps(s.reader.readSteps(rotationGuide, "Create the new version"), nil)
	s.oracle.recordRotation()
	s.version++
}

// storeHasFailed reports whether the oracle has reported the function host's store. The scenario then continues without that store, to find
// the failures of other items.
func (s *guideScenario) storeHasFailed() bool {
	return s.oracle.hasFailed(s.projects.items[0].name)
}

// awaitStores waits until the function host has re-encrypted its stores.
func (s *guideScenario) awaitStores() {
	warningsSeen := 0
	harness.Eventually(s.t, func() error {
		// The reader can confirm a repair before a running host has noticed the restore. The host may notice it only when it begins to
		// re-encrypt the store, which must then be accepted, as its error says.
		log := s.host.process.Output()
		if warnings := strings.Count(log, "newer than its register"); s.projects.starts == keepsRunning && warnings > warningsSeen {
			warningsSeen = warnings
			s.checkItem(s.projects.items[0])
		}
		if !s.storeHasFailed() && strings.Count(log, storesMoved) == s.host.rotationsDone {
			return fmt.Errorf("the function host has not re-encrypted its stores:\n%s", s.host.process.Tail())
		}
		return nil
	})
}

// reencryptPrograms redeploys each program as its page says. A program re-encrypts its data during the first redeployment.
func (s *guideScenario) reencryptPrograms() {
	var running []guideItem
	for _, item := range s.programs.items {
		if p := item.program; len(p.changes) > 0 && s.checkItem(item) {
			p.deployed = p.changes[0]
			running = append(running, item)
		}
	}
	if len(running) == 0 && !s.t.Failed() {
		s.t.Fatal("no guide shows how a program re-encrypts its data")
	}
	running = slices.DeleteFunc(running, func(item guideItem) bool { return !s.checkItem(item) })
	s.backUpAt(atRedeployment)
	for _, item := range running {
		if item.program.otherKey == "" {
			s.t.Fatalf("%s gets no second key from %s", item.name, item.program.deployed)
		}
		s.writeFile(item.program.volume+"/reencrypted", "")
		s.oracle.recordReencryption(item.name, item.program.otherKey)
	}
	s.backUpAt(atReencryption)
	for _, item := range running {
		for _, change := range item.program.changes[1:] {
			if strings.HasPrefix(change, "--key ") {
				item.program.deployed = change
				s.checkItem(item)
			} else {
				s.mustRun("%s", change)
			}
		}
	}
}

// followRefusedRetirement rotates, and checks that a retirement without its unsafe flag is refused, and lists the project without data.
// That project has nothing to re-encrypt, so the reader runs 'claviger key moved' for it as the page shows. That command may be refused.
// Either way, the project's key must not change, which the caller checks.
func (s *guideScenario) followRefusedRetirement() {
	s.addToTranscript("== retirement")
	s.createVersion()
	s.awaitStores()
	s.checkItem(s.projects.items[1])
	retire := s.reader.findExample(keyVersionsPage, "claviger key retire")
	refusal := s.runCommand(strings.Replace(retire, " --lose-data-unsafe", "", 1))
	if !refusal.failed {
		s.t.Fatalf("the first version was retired, although a key without a record and a project need it:\n%s", refusal.text)
	}
	holder := regexp.MustCompile(`program:functions/project/[0-9a-f]+`).FindString(refusal.text)
	if holder == "" {
		s.t.Fatalf("the refusal does not list the project:\n%s", refusal.text)
	}
	move := regexp.MustCompile(`[a-z]+:\S+`).ReplaceAllString(s.reader.findExample(keyVersionsPage, "claviger key moved"), holder)
	move = strings.Replace(move, "--key-version 2", fmt.Sprint("--key-version ", s.version), 1)
	s.reader.runWithAdvice(move, nil, map[string]bool{})
}

// addSecondHost deploys the project without data to another function host, and checks that it gets the same key on both.
func (s *guideScenario) addSecondHost() {
	item := s.projects.items[1]
	first, output := item.read()
	if output.failed {
		return // the oracle has already checked this refusal
	}
	other := &guideHost{site: s.guideSite, name: "other", port: testcluster.ReservePorts(s.t) + 1}
	other.startDaemon()
	s.mustRun("cp -r signer signer-2; cd signer-2; rm -f seen.json; sed -i 's/:%d/:%d/' project.yaml deployment.json", s.host.port, other.port)
	second, output := s.readWithRemedies(guideItem{read: func() (guideReading, guideOutput) {
		if output := other.runCommand("claviger fn deploy --dir signer-2"); output.failed {
			return guideReading{}, output
		}
		return other.keyItem("signer-2").read()
	}})
	if output.failed {
		s.oracle.checkRefusal(item.name, output.text)
		return
	}
	s.oracle.checkTwoHosts(item.name, first, second)
}

// storesMoved is what a function host logs when it has re-encrypted its data after a rotation.
const storesMoved = "all stores have moved to the newest key version"
