package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// pinnedFolder has a cluster, and a program that uses the root package: its source, its pin, and the data that it has sealed.
const pinnedFolder = "pinned"

const (
	ledgerProgram = "ledger" // in _probe, and in the recording
	ledgerPolicy  = "acme/" + ledgerProgram
	pinFile       = ledgerProgram + "/claviger.json"
)

// recordSealedData seals data with three key versions. The last one comes from a rotation after a recovery, so it has another root.
func (s *site) recordSealedData(want *clusterCase) error {
	if err := s.pinLedger(); err != nil {
		return err
	}
	if err := s.sealWithVersion(want, "1"); err != nil {
		return err
	}
	if err := errors.Join(s.claviger(nil, rotation(ledgerPolicy)...), s.sealWithVersion(want, "2")); err != nil {
		return err
	}
	if err := s.recoverOnce(want); err != nil {
		return err
	}
	if err := errors.Join(s.claviger(nil, rotation(ledgerPolicy)...), s.sealWithVersion(want, "3")); err != nil {
		return err
	}
	want.About = "a program with a pin has sealed data before and after a recovery"

	const ofHolds = "holds of sealed data"
	if err := s.remember(want, ofHolds, []string{"versions"}, signed([]string{"key", "inventory", ledgerPolicy}, "alice")...); err != nil {
		return err
	}
	retire := signed([]string{"key", "retire", ledgerPolicy, "--counter", "1"}, "alice", "bob")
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
	if err := copyTree(s.path(ledgerProgram), filepath.Join(s.c.here, "_probe", ledgerProgram)); err != nil {
		return err
	}
	return s.saveOutput(pinFile, signed([]string{"policy", "show", ledgerPolicy, "--pin"})...)
}

// sealWithVersion seals data with the policy's current key version, which the caller names.
func (s *site) sealWithVersion(want *clusterCase, version string) error {
	if _, err := s.runLedger([]string{"CLAVIGER_MACHINE=laptop"}, "seal", version); err != nil {
		return err
	}
	return s.remember(want, "blob, stream and key of version "+version, []string{"blob", "stream_sha256", "key"}, "unseal", version)
}

// unsealVersion opens the data of one key version, as the program's next build on another machine.
func (s *site) unsealVersion(version string) (map[string]any, error) {
	out, err := s.runLedger([]string{"CLAVIGER_MACHINE=server", "CLAVIGER_SIM_VERSION=2"}, "open", version)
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
