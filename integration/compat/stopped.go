package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// stoppedFolder has a cluster in the middle of a repair, which was then shut down cleanly, recovered, and shut down again. Only such a
// recovery keeps the state of a repair, so only here can a later build show that it has read that state.
const stoppedFolder = "stopped"

const (
	ofExceptions = "exceptions"

	firmwareExceptions = "firmware: {nodes: {tdx: 2025-05-14}, workloads: {sgx: 2024-11-13, snp: 2025-03-05}}"
	// withoutExceptions is machinesFile without the exceptions that the operator's journal has.
	withoutExceptions = "incomplete.txt"

	halfRepaired = "weak/half-repaired" // only one of its two approvers runs the repair
	awaitsWriter = "acme/awaits-writer"
)

// prepareCleanShutdowns has the bootstrap accept overdue firmware, and lets the last voter end the epoch at once.
func (s *site) prepareCleanShutdowns() error {
	const before = "\n  open_slots:"
	addExceptions := func(raw []byte) []byte {
		return bytes.Replace(raw, []byte(before), []byte("\n  exceptions: {"+firmwareExceptions+"}"+before), 1)
	}
	return errors.Join(s.editFiles(addExceptions, "a.yaml"), s.addConfig("a.yaml", "stop_wait: 0\n"))
}

// recordStopped leaves three epochs. The first ends with a loss of power. The recovery after the second puts that epoch's state into
// the log as a snapshot.
func (s *site) recordStopped(want *clusterCase) error {
	want.About = "shut down cleanly in the middle of a repair, recovered, and shut down again"
	weakKey := keyCase{Args: slices.Concat([]string{"derive"}, on("tdx"), []string{"--name", "db", "--purpose", "aes-256"})}
	if err := s.team(); err != nil {
		return err
	}
	g, err := s.admitGuest()
	if err != nil {
		return err
	}
	if _, err := s.functionsOfPolicy(want); err != nil {
		return err
	}
	if err := errors.Join(s.signExceptions(want, weakKey), s.remember(want, ofExceptions, []string{"key"}, weakKey.command()...)); err != nil {
		return err
	}
	if err := errors.Join(s.createPoliciesOfHeir(), s.recoverInPlace(want)); err != nil {
		return err
	}
	if err := errors.Join(s.revokeAMDIssuer(want), s.repairPartly(), s.deployAfterLoss(want), s.leaveCopiedDisk(want, g)); err != nil {
		return err
	}
	s.end(true, "fn")
	if err := s.shutDown(want); err != nil {
		return err
	}
	if err := s.recoverInPlace(want); err != nil {
		return err
	}
	if err := asError(s.compareReadings(want.Readings)); err != nil {
		return fmt.Errorf("after the second recovery: %w", err)
	}
	return errors.Join(s.keepExceptions(want), s.keepPartialRepair(want), s.keepNameLock(want), s.countReleases(want), s.shutDown(want))
}

// shutDown stops one node after the other, so that the last one ends the epoch.
func (s *site) shutDown(want *clusterCase) error {
	if err := s.stopAllBut("a"); err != nil {
		return err
	}
	s.end(true, "a")
	want.PlannedStop = true
	return nil
}

// signExceptions has the operator name weakPolicy for a key's constraint, and keep the exceptions for firmware. Heir approves that policy.
func (s *site) signExceptions(want *clusterCase, weak keyCase) error {
	if err := asError(s.compareReadings([]reading{firmwareIsExcepted})); err != nil {
		return fmt.Errorf("after the bootstrap: %w", err)
	}
	if err := s.serveWeakKeys(&clusterCase{Keys: []keyCase{weak}}, "  "+firmwareExceptions+"\n"); err != nil {
		return err
	}
	section, err := os.ReadFile(s.path(exceptionsFile))
	want.Machines = machinesFile
	return errors.Join(err,
		os.WriteFile(s.path(machinesFile), append([]byte(requiredKeys), section...), 0o600),
		os.WriteFile(s.path(withoutExceptions), []byte(requiredKeys), 0o600),
	)
}

var firmwareIsExcepted = reading{
	Of:   ofExceptions,
	Args: signed([]string{"cluster", "status"}),
	Want: object{"exceptions": object{"in_force": object{
		"nodes":     object{"tdx": "2025-05-14"},
		"workloads": object{"sgx": "2024-11-13", "snp": "2025-03-05"},
	}}},
}

// keepExceptions signs the exceptions again, so that the last epoch has them as a statement too.
func (s *site) keepExceptions(want *clusterCase) error {
	return errors.Join(s.claviger(nil, signExceptionsFile("operator.key")...), s.keepReadings(want, firmwareIsExcepted))
}

// refuseLostExceptions wants 'cluster recover approve' to refuse a file that lacks the exceptions of the operator's journal.
func (s *site) refuseLostExceptions(approve []string) error {
	approve = slices.Concat(approve, []string{"--journal", "operator.key.journal"})
	approve[slices.Index(approve, machinesFile)] = withoutExceptions
	if err := s.claviger(nil, approve...); err == nil || !strings.Contains(err.Error(), "exceptions") {
		return fmt.Errorf("without exceptions in cluster.yaml: want a refusal that names them: %v", err)
	}
	return nil
}

// createPoliciesOfHeir creates halfRepaired and awaitsWriter. They need Heir and Dave, whom reopenPolicies does not ask.
func (s *site) createPoliciesOfHeir() error {
	return errors.Join(
		s.newPerson("dave"),
		s.proposeNew("heir", halfRepaired, "--approver", "dave.pub", "--threshold", "1"),
		s.proposeNew("alice", awaitsWriter, "--writer", "heir.pub"),
	)
}

// proposeNew has a person create and approve a policy that allows orders. The flags are for 'policy new'.
func (s *site) proposeNew(person, policy string, flags ...string) error {
	propose, err := s.writeProposal(person, policy, flags...)
	if err != nil {
		return err
	}
	return s.claviger(nil, propose...)
}

// writeProposal writes the file of such a policy, and returns the command that creates it.
func (s *site) writeProposal(person, policy string, flags ...string) ([]string, error) {
	file := filepath.Base(policy) + ".yaml"
	newPolicy := append([]string{"policy", "new", policy, "--allow", orders, "--approver", person + ".pub"}, flags...)
	return signed([]string{"policy", "propose", file}, person), s.saveOutput(file, newPolicy...)
}

// repairPartly opens weakPolicy by an excuse, and leaves Heir's list for halfRepaired waiting. It unlocks the names of one team.
func (s *site) repairPartly() error {
	if err := s.claviger(nil, signed([]string{"repair", halfRepaired}, "heir")...); !isWaiting(err) {
		return fmt.Errorf("the repair of %s: want it to wait for Dave: %v", halfRepaired, err)
	}
	return errors.Join(
		s.claviger(nil, signed([]string{"cluster", "excuse", "heir.pub", "--policy", weakPolicy}, "operator.key")...),
		s.claviger(nil, unlockNames("weak")...),
	)
}

// keepPartialRepair wants the next recovery to close no policy, and to open none.
func (s *site) keepPartialRepair(want *clusterCase) error {
	const of = "an unfinished repair, after a planned stop"
	status := signed([]string{"cluster", "status"})
	return errors.Join(
		s.remember(want, of, []string{"losses"}, status...),
		s.keepReadings(want,
			reading{Of: of, Args: status, Want: object{"closed_policies": 1.0, "policies_awaiting_writers": 1.0}},
			reading{Of: of, Args: signed([]string{"policy", "show", halfRepaired}), Want: object{"closed": true}},
		),
	)
}

const ofDNSNames = "DNS names"

func unlockNames(team string) []string {
	return signed([]string{"cluster", "rights", team, "--unlock-names"}, "operator.key")
}

// keepNameLock wants only the team acme to be locked. Once it is unlocked, a new policy must get a free name, and not that of the guest.
func (s *site) keepNameLock(want *clusterCase) error {
	free, freeErr := s.writeProposal("alice", "acme/free", "--dns", "free.acme.example")
	rival, rivalErr := s.writeProposal("alice", "acme/rival", "--dns", shopDomain)
	err := errors.Join(freeErr, rivalErr, s.keepReadings(want,
		reading{Of: ofDNSNames, Args: signed([]string{"cluster", "rights", "acme"}), Want: object{"dns_locked": true}},
		reading{Of: ofDNSNames, Args: signed([]string{"cluster", "rights", "weak"}), Want: object{"dns_locked": nil}},
	))
	want.Readings = append(want.Readings,
		reading{Of: ofDNSNames, Args: unlockNames("acme")},
		reading{Of: ofDNSNames, Args: rival, Refused: true},
		reading{Of: ofDNSNames, Args: free, Want: object{"done": true}},
	)
	return err
}

// withheldPolicy is created after the snapshot of restoredFolder, so its repair brings withheldName back.
const (
	withheldPolicy = "acme/withheld"
	withheldName   = "withheld.acme.example"
)

// keepWithheldName repairs that policy, and wants a later build to withhold its name too.
func (s *site) keepWithheldName(want *clusterCase) error {
	if err := s.claviger(nil, signed([]string{"repair", withheldPolicy}, "alice")...); err != nil {
		return err
	}
	names := []any{object{"name": withheldName, "policy": withheldPolicy, "withheld": true}}
	return s.keepReadings(want, reading{Of: ofDNSNames, Args: signed([]string{"cluster", "rights", "acme"}), Want: object{"dns_names": names}})
}

// revokeAMDIssuer shows the leader an older list that revokes the issuer of all simulated AMD machines. The cluster keeps its newer
// list, which lacks that issuer. So it refuses these machines only if it remembers the issuer.
func (s *site) revokeAMDIssuer(want *clusterCase) error {
	quote := signed(append([]string{"sim", "quote", "--out", "snp.bin"}, on("snp")...))
	if err := errors.Join(s.claviger(nil, quote...), s.runProbe("bundles", "-revoke-amd", s.dir, "snp")); err != nil {
		return err
	}
	leader := "127.0.0.1:" + s.ports["7202"] // the node that has recovered
	if err := s.refused(signed([]string{"attest", "--quote", "snp.bin", "--bundle", "snp.json", "--endpoint", leader})...); err != nil {
		return err
	}
	derive := want.Keys[slices.IndexFunc(want.Keys, keyCase.isOnAMD)].command()
	want.Readings = append(want.Readings, reading{Of: "a revoked issuer of AMD's", Args: derive, Refused: true, Want: object{"code": "evidence_refused"}})
	want.Keys = slices.DeleteFunc(want.Keys, keyCase.isOnAMD)
	// A new node policy makes the leader replicate what it has seen.
	return errors.Join(s.claviger(nil, signed([]string{"cluster", "policy", "--renew"}, "operator.key")...), s.remove("snp.bin", "snp.json"))
}

// command asks for the key under the first root.
func (k keyCase) command() []string {
	return signed(slices.Concat([]string{"key"}, k.Args, []string{"--generation", "1"}))
}

func (k keyCase) isOnAMD() bool { return strings.HasSuffix(k.kind(), "snp") }

// deployAfterLoss writes a register that is older than the loss, which gives it an origin. The new deployment.json has min_epoch,
// and a copy with a later epoch must be refused.
func (s *site) deployAfterLoss(want *clusterCase) error {
	if err := asError(s.compareCalls(want)); err != nil {
		return err
	}
	const folder = "passwords-ahead"
	raise := func(raw []byte) []byte {
		return bytes.Replace(raw, []byte(`"min_epoch": 2`), []byte(`"min_epoch": 9`), 1)
	}
	if err := errors.Join(copyTree(s.path(folder), s.path("passwords")), s.editFiles(raise, folder+"/deployment.json")); err != nil {
		return err
	}
	call := signed(append([]string{"fn", "call", "--dir", folder}, want.Calls[0].Args...))
	return s.keepReadings(want, reading{Of: "min_epoch of a deployment", Args: call, Refused: true})
}

// The headers of a disk and of its copy.
const replacedDisk, copiedDisk = "replaced.img", "copy.img"

// leaveCopiedDisk formats a disk, and copies it to another.
func (s *site) leaveCopiedDisk(want *clusterCase, g guest) error {
	if err := errors.Join(os.WriteFile(s.path(replacedDisk), nil, 0o600), os.WriteFile(s.path(copiedDisk), nil, 0o600)); err != nil {
		return err
	}
	if _, err := s.diskCommand(g.command("format", replacedDisk, "data", "--no-integrity-unsafe")); err != nil {
		return err
	}
	if _, err := s.diskCommand(g.command("format", copiedDisk, "data", "--no-integrity-unsafe", "--previous", replacedDisk)); err != nil {
		return err
	}
	return s.keepReadings(want, reading{Of: "a disk and its copy", Args: g.command("copied-disk")})
}

// openCopiedDisk opens both disks. The copy's header must name the other disk, and the cluster must know that this one was replaced.
func (s *site) openCopiedDisk(g guest) error {
	if _, err := s.diskCommand(g.command("open", copiedDisk, "data", "--previous", replacedDisk)); err != nil {
		return err
	}
	said, err := s.diskCommand(g.command("open", replacedDisk, "data"))
	if err == nil && !strings.Contains(said, "may be OUTDATED") {
		return fmt.Errorf("disk open: want a warning that a copy has replaced the disk: %s", said)
	}
	return err
}

// diskCommand runs a command of 'claviger disk' with a stand-in for the device mapper, and returns all that it prints. The two disks
// have their full size only meanwhile.
func (s *site) diskCommand(args []string) (string, error) {
	resize := func(size int64) error {
		return errors.Join(os.Truncate(s.path(replacedDisk), size), os.Truncate(s.path(copiedDisk), size))
	}
	if err := resize(diskSize); err != nil {
		return "", err
	}
	cmd := exec.CommandContext(s.c.ctx, filepath.Join(s.bin, "claviger"), append([]string{"disk"}, args...)...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.fakeMapper())
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("disk %s: %w: %s", args[0], err, s.c.plain(string(out)))
	}
	return string(out), errors.Join(resize(storedDiskSize), s.remove("*.img.key"))
}
