package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// restoredFolder is like operatorFolder, after 'cluster restore' from snapshotFile and a complete repair.
const restoredFolder = "restored"

// secondSnapshot matches the snapshot with which that restore has ended.
const secondSnapshot = "production/snapshots/epoch-2-*.zip"

// restoreCluster boots the nodes, and runs 'cluster restore', with a snapshot or without. It returns what the command says.
func (s *site) restoreCluster(snapshot ...string) (map[string]any, error) {
	if err := s.bootNodes(); err != nil {
		return nil, err
	}
	return s.ask(restoreCommand(snapshot...)...)
}

func restoreCommand(snapshot ...string) []string {
	args := []string{"cluster", "restore", "production", "--share-key", "share.key", "--yes", "--timeout", patience.String()}
	return signed(append(args, snapshot...), "operator.key")
}

// recordRestoredFolder keeps a cluster that was restored onto empty disks and repaired. Two nodes then gave up their votes, and the
// third lost power. Only its disk is kept.
func (s *site) recordRestoredFolder(dir string) error {
	want := &clusterCase{About: "restored with 'cluster restore' from an outdated snapshot, repaired, and ended at once with a lone voter", Recoveries: 1}
	if err := s.bootstrapOverNetwork("--list-machines"); err != nil {
		return err
	}
	if err := errors.Join(s.listInClusterFolder(), s.handOut(want), s.team(), s.createPoliciesToClose()); err != nil {
		return err
	}
	g, err := s.admitGuest()
	if err != nil {
		return err
	}
	if err := errors.Join(s.createPolicy(lostPolicy, "1", orders), s.outdateSnapshot(want, g), s.grantAndRevoke()); err != nil {
		return err
	}
	if err := s.proposeNew("alice", withheldPolicy, "--dns", withheldName); err != nil {
		return err
	}
	s.stop(false)
	if err := s.remove("disk-*"); err != nil {
		return err
	}
	s.machines = map[string]string{"b": "kds-c", "c": "kds-b"} // so the log has a swap
	if _, err := s.restoreCluster(snapshotFile); err != nil {
		return err
	}
	if err := errors.Join(s.allVote("a"), s.useRestoredCluster(want, g)); err != nil {
		return err
	}
	if err := errors.Join(s.copyLostRevocation(want), s.claviger(nil, signed([]string{"repair", reopenedPolicy}, "alice", "bob")...)); err != nil {
		return err
	}
	if err := errors.Join(s.keepWithheldName(want), s.keepClosing(want), s.keepLists(want), s.stopAllBut("a")); err != nil {
		return err
	}
	// Only the lone voter has this statement.
	if err := errors.Join(s.claviger(nil, setLeaveOnStop("--off")...), s.keepLeaveOnStop(want, false)); err != nil {
		return err
	}
	s.stop(false)
	return errors.Join(
		s.remove("disk-b", "disk-c"),
		s.remove("production/.gitignore", "production/*/.gitignore"),                     // they would keep keys out of this repository
		s.remove("production/snapshots/epoch-1-*", "disk-*/log", "disk-*/data/recovery"), // they name this machine's folders
		s.relocate(s.dir, storedSite, s.portsToStore()),
		s.keep(want, dir),
	)
}

// outdateSnapshot takes a snapshot, and then adds a rotation and key releases that the restore loses. A cursor has passed them.
func (s *site) outdateSnapshot(want *clusterCase, g guest) error {
	return errors.Join(
		s.putSecret(shop+"/db", "db.txt", "correct horse", "carol"),
		s.remember(want, ofRunKeys, nil, append(g.command("run"), "--key", "before=before.key,record=before.record", "--secret", "db=db.txt")...),
		s.claviger(nil, signed([]string{"cluster", "snapshot", "production", snapshotFile})...),
		s.claviger(nil, rotation(shop)...),
		s.remember(want, ofRunKeys, nil, append(g.command("run"), "--key", "named=named.key,version=2,record=named.record")...),
		s.keepCursor(want, g, "lost"),
		s.claviger(nil, signed([]string{"log", "publish", savedLog})...), // the restored nodes lack the old leaves
	)
}

// useRestoredCluster follows the repair to its end, and takes a key under the new root.
func (s *site) useRestoredCluster(want *clusterCase, g guest) error {
	const ofRepair = "a finished repair"
	repair := signed([]string{"repair", shop}, "alice", "bob", "carol")
	err := errors.Join(
		s.claviger(nil, repair...),
		asError(s.compareReadings(want.Readings)), // the workloads start
		s.claviger(nil, signed([]string{"repair", shop, "--all-started"}, "alice", "bob")...),
		s.keepCursor(want, g, "repaired"),
		s.remember(want, ofRunKeys, nil, append(g.command("run"), "--key", "after=after.key,record=after.record")...),
		s.remember(want, ofRepair, []string{"complete"}, append(repair, "--dry-run")...),
		s.keepTrail(want, g),
	)
	if err != nil {
		return err
	}
	want.Guest = g
	args := []string{"derive", "--machine", "app", "--image", "orders", "--name", "db", "--purpose", "aes-256"}
	sum, err := s.key(append(args, "--generation", "2")...)
	want.Keys = append(want.Keys, keyCase{Args: args, SHA256: sum, Generation: 2})
	return err
}

// checkRestoredFolder restores the stored cluster once more in its folder: with its disks, and then without them.
func (c *checker) checkRestoredFolder(dir, name string) {
	err := c.onCopy(dir, func(s *site) error {
		want, err := s.restoreAgain(secondSnapshot)
		if err != nil {
			return err
		}
		if err := s.reopenPolicies(); err != nil {
			return err
		}
		c.checkTrail(s, name, want)
		c.checkReadings(s, name, want.Readings, false)
		c.item(name+": the agent's audit file", func() []string { return one(s.noteAuditFile(want.Guest)) })
		return s.claviger(nil, signed([]string{"cluster", "snapshot", "production", "new.zip"})...)
	})
	c.item(name+": restore with the disks", func() []string { return one(err) })

	// The first snapshot lacks the second root secret, so only the cluster folder has it now.
	err = c.onCopy(dir, func(s *site) error {
		if err := s.remove("disk-*"); err != nil {
			return err
		}
		want, err := s.restoreAgain(snapshotFile)
		if err != nil {
			return err
		}
		return asError(s.compareWeakKeys(want))
	})
	c.item(name+": restore from the first snapshot", func() []string { return one(err) })

	if _, err := os.Stat(filepath.Join(dir, outdatedMachines)); err == nil {
		c.item(name+": outdated lists of machines", func() []string { return one(c.onCopy(dir, (*site).refuseOutdatedLists)) })
	}
}

// restoreAgain restores a stored cluster with a snapshot that its folder has recorded, and compares the keys.
func (s *site) restoreAgain(snapshotPattern string) (*clusterCase, error) {
	want, err := s.loadClusterFolder()
	if err != nil {
		return nil, err
	}
	snapshots, err := filepath.Glob(s.path(snapshotPattern))
	if err != nil || len(snapshots) != 1 {
		return nil, errors.Join(err, fmt.Errorf("%d files match %s, want 1", len(snapshots), snapshotPattern))
	}
	return want, s.compareRestore(want, snapshots[0])
}

// loadClusterFolder adapts a stored cluster folder and its disks to the site, and returns its expected.json.
func (s *site) loadClusterFolder() (*clusterCase, error) {
	want := new(clusterCase)
	// With their new ports, the generated files would count as edited by hand.
	return want, errors.Join(s.load("expected.json", want), s.relocate(storedSite, s.dir, s.ports), s.remove("production/*/node.yaml"))
}

// compareRestore restores a cluster that had no planned stop, and compares the command's result and the keys.
func (s *site) compareRestore(want *clusterCase, snapshot ...string) error {
	said, err := s.restoreCluster(snapshot...)
	if err != nil {
		return err
	}
	result := map[string]any{"state": "restored", "lost_entries": true}
	if !within(result, said) {
		return fmt.Errorf("cluster restore says %s, want %s", asJSON(said), asJSON(result))
	}
	return asError(s.compareKeys(want))
}

// noteAuditFile has an agent serve a secret, and notes the fields of its audit file, which log collectors parse.
func (s *site) noteAuditFile(g guest) error {
	const file = "agent.jsonl"
	if err := s.startAgent(slices.Concat(agentOf(g), []string{"--audit-file", file})); err != nil {
		return err
	}
	_, err := s.vault("secret/data/db", "")
	s.end(true, "agent")
	if err != nil {
		return err
	}
	lines, err := os.ReadFile(s.path(file))
	if err != nil {
		return err
	}
	return s.noteFields("claviger agent --audit-file", lines)
}

// editRecordedSnapshot is like editSnapshot, and also replaces the file's hash if the cluster folder has recorded it.
func (s *site) editRecordedSnapshot(name string, edit func([]byte) []byte) error {
	before, err := hashFile(name)
	if err != nil {
		return err
	}
	if err := editSnapshot(name, edit); err != nil {
		return err
	}
	after, err := hashFile(name)
	if err != nil {
		return err
	}
	return s.editFiles(func(raw []byte) []byte { return bytes.ReplaceAll(raw, before, after) }, snapshotRecords)
}

// hashFile returns a file's SHA-256 in hex.
func hashFile(name string) ([]byte, error) {
	raw, err := os.ReadFile(name)
	return fmt.Appendf(nil, "%x", sha256.Sum256(raw)), err
}
