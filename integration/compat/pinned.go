package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"filippo.io/age"
)

// pinnedFolder has a cluster, and a program that uses the root package: its source, its pin, and the data that it has sealed.
const pinnedFolder = "pinned"

const (
	ledgerProgram = "ledger" // in _probe, and in the recording
	ledgerPolicy  = "acme/" + ledgerProgram
	pinFile       = ledgerProgram + "/claviger.json"

	// offlineProgram is a copy of the program, whose pin lets it seal during an outage.
	offlineProgram = "offline-" + ledgerProgram
	offlinePinFile = offlineProgram + "/claviger.json"
)

// nextBuild has the variables of the program's next build, on another machine.
var nextBuild = []string{"CLAVIGER_MACHINE=server", "CLAVIGER_SIM_VERSION=2"}

// recordSealedData seals data with three key versions. The last one comes from a rotation after a recovery, so it has another root.
func (s *site) recordSealedData(want *clusterCase) error {
	if err := s.pinLedger(); err != nil {
		return err
	}
	if err := s.sealWithVersion("1"); err != nil {
		return err
	}
	if err := errors.Join(s.claviger(nil, rotation(ledgerPolicy)...), s.sealWithVersion("2")); err != nil {
		return err
	}
	if err := s.recoverOnce(want); err != nil {
		return err
	}
	if err := errors.Join(s.rotateToNewestRoot(want, ledgerPolicy), s.sealWithVersion("3")); err != nil {
		return err
	}
	want.About = "a program with a pin, and an agent, have sealed data before and after a recovery"
	if err := errors.Join(s.rememberSealedData(want), s.rememberStates(want), s.rememberPairs(want), s.keepTokens(want), s.keepMinimums(want)); err != nil {
		return err
	}
	s.end(true, sealAgent)

	const ofHolds = "holds of sealed data"
	if err := s.remember(want, ofHolds, []string{"versions"}, signed([]string{"key", "inventory", ledgerPolicy}, "alice")...); err != nil {
		return err
	}
	retire := signed([]string{"key", "retire", ledgerPolicy, "--key-version", "1"}, "alice", "bob")
	want.Readings = append(want.Readings, reading{Of: ofHolds, Args: retire, Refused: true})

	printPin := signed([]string{"policy", "show", ledgerPolicy, "--pin", "--cluster", pinFile})
	return errors.Join(s.remember(want, "the pin as a cluster file", []string{"cluster_id", "manifest", "policy"}, printPin...), s.countReleases(want))
}

// pinLedger creates the program's policy, and writes its source and its pin.
func (s *site) pinLedger() error {
	if err := s.team(); err != nil {
		return err
	}
	file, err := s.newPolicy(ledgerProgram, "--image", ledgerProgram)
	if err != nil {
		return err
	}
	if _, err := s.propose(file); err != nil {
		return err
	}
	source := filepath.Join(s.c.here, "_probe", ledgerProgram)
	if err := errors.Join(copyTree(s.path(ledgerProgram), source), copyTree(s.path(offlineProgram), source)); err != nil {
		return err
	}
	printPin := signed([]string{"policy", "show", ledgerPolicy, "--pin"})
	return errors.Join(s.saveOutput(pinFile, printPin...), s.saveOutput(offlinePinFile, append(printPin, "--seal-offline", "15m")...))
}

func (s *site) pinnedPolicy() (string, error) {
	var pin struct{ Policy string }
	err := s.load(pinFile, &pin)
	return pin.Policy, err
}

// sealWithVersion seals data with the policy's current key version, which the caller names.
func (s *site) sealWithVersion(version string) error {
	if _, err := s.runLedger([]string{"CLAVIGER_MACHINE=laptop"}, "seal", version); err != nil {
		return err
	}
	err := errors.Join(s.sealWithAgent(version), s.sealStreamWithAgent(version), s.updateStates(version))
	if err != nil {
		return err
	}
	s.end(true, sealAgent) // a new agent knows the next key version at once
	return s.encryptAsOutsider(version)
}

// encryptAsOutsider encrypts a file with age, for the program's identity "inbox".
func (s *site) encryptAsOutsider(version string) error {
	policy, err := s.pinnedPolicy()
	if err != nil {
		return err
	}
	args := signed([]string{"key", "public", "--policy", policy, "--app", ledgerProgram, "--name", "inbox", "--key-version", version, "--age"})
	printed, err := s.c.output(s.dir, nil, filepath.Join(s.bin, "claviger"), args...)
	if err != nil {
		return err
	}
	recipients, err := age.ParseRecipients(bytes.NewReader(printed))
	if err != nil {
		return err
	}
	var encrypted bytes.Buffer
	w, err := age.Encrypt(&encrypted, recipients...)
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, "encrypted for version "+version)
	return errors.Join(err, w.Close(), os.WriteFile(s.path(version+".age"), encrypted.Bytes(), 0o600))
}

// rememberSealedData has the program and the agent open the data of each version, which includes each other's blobs.
func (s *site) rememberSealedData(want *clusterCase) error {
	ofBoth := []string{"blob", "agent_blob", "outdated", "key"}
	for _, version := range []string{"1", "2", "3"} {
		of := "blobs, stream and keys of version " + version
		err := errors.Join(
			s.remember(want, of, append(ofBoth, "stream_sha256", "age_file"), "unseal", version),
			s.remember(want, of, ofBoth, "agent-unseal", version),
		)
		if err != nil {
			return err
		}
	}
	return s.rememberStreams(want)
}

// sealInOutage ends the cluster under offlineProgram, which must go on sealing.
func (s *site) sealInOutage() error {
	program, err := s.c.buildProgram(offlineProgram+"-"+filepath.Base(s.dir), s.path(offlineProgram))
	if err != nil {
		return err
	}
	const outage = "3s" // without seal_offline, a program seals for only one second after the cluster's last answer
	s.env = append(slices.Clone(nextBuild), "CLAVIGER_SIM=world.json")
	if err := s.start(offlineProgram, program, "outage", "connected.log", "sealed.log", outage); err != nil {
		return err
	}
	if err := s.await("connected.log", offlineProgram); err != nil {
		return err
	}
	s.end(false, "a", "b", "c")
	if err := s.remove("connected.log"); err != nil {
		return err
	}
	return s.await("sealed.log", offlineProgram)
}

// keepMinimums keeps the cluster file for a build in the second epoch, and two copies that require a node policy which the cluster lacks.
// A client refuses the nodes, unless that node policy is of an earlier epoch than theirs.
func (s *site) keepMinimums(want *clusterCase) error {
	const of = "minimums of a cluster file"
	if err := s.claviger(nil, signed([]string{"cluster", "policy", "--renew"}, "operator.key")...); err != nil {
		return err
	}
	if err := errors.Join(os.Mkdir(s.path("build"), 0o700), s.saveOutput("build/cluster.json", signed([]string{"cluster", "status", "--pin"})...)); err != nil {
		return err
	}
	var file object
	if err := s.load("build/cluster.json", &file); err != nil {
		return err
	}
	if minimums := (object{"min_epoch": 2.0, "min_node_policy": 2.0, "min_node_policy_epoch": 2.0}); !within(minimums, file) {
		return fmt.Errorf("cluster status --pin prints %s, want %s", asJSON(file), asJSON(minimums))
	}
	file["min_node_policy"] = 9
	for folder, epoch := range map[string]int{"superseded": 1, "ahead": 2} {
		file["min_node_policy_epoch"] = epoch
		if err := errors.Join(os.Mkdir(s.path(folder), 0o700), os.WriteFile(s.path(folder+"/cluster.json"), asJSON(file), 0o600)); err != nil {
			return err
		}
	}
	derive := func(folder string) []string {
		return signed(slices.Concat([]string{"key"}, want.Keys[0].Args, []string{"--generation", "1", "--cluster", folder + "/cluster.json"}))
	}
	err := errors.Join(s.remember(want, of, []string{"key"}, derive("build")...), s.remember(want, of, []string{"key"}, derive("superseded")...))
	refused := reading{Of: of, Args: derive("ahead"), Refused: true}
	want.Readings = append(want.Readings, refused)
	return errors.Join(err, asError(s.compareReadings([]reading{refused})))
}

// unsealVersion opens the data of one key version, as the program's next build on another machine.
func (s *site) unsealVersion(version string) (map[string]any, error) {
	out, err := s.runLedger(nextBuild, "open", version)
	if err != nil {
		return nil, err
	}
	var opened map[string]any
	err = json.Unmarshal(out, &opened)
	return opened, err
}

// runLedger builds the site's copy of the program against the checkout, and runs it.
func (s *site) runLedger(variables []string, args ...string) ([]byte, error) {
	program, err := s.c.buildProgram(ledgerProgram+"-"+filepath.Base(s.dir), s.path(ledgerProgram))
	if err != nil {
		return nil, err
	}
	out, err := s.c.output(s.dir, nil, "env", slices.Concat(variables, []string{"CLAVIGER_SIM=world.json", program}, args)...)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", ledgerProgram, args[0], err)
	}
	return out, nil
}
