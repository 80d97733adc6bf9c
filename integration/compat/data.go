package main

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// releases are the recordings in data/, in the order in which they were recorded, and the commits that made them.
func (c *checker) releases() (names, commits []string, err error) {
	lines, err := readLines(filepath.Join(c.here, "data", "releases.txt"))
	for _, l := range lines {
		name, commit, _ := strings.Cut(l, " ")
		names, commits = append(names, name), append(commits, commit)
	}
	return names, commits, err
}

// newestData is a folder of the newest release that was recorded.
func (c *checker) newestData(name string) (string, error) {
	all, _, err := c.releases()
	if err != nil || len(all) == 0 {
		return "", fmt.Errorf("no release is recorded: %w", err)
	}
	return filepath.Join(c.recordingDir(all[len(all)-1]), name), nil
}

// partsOfData open what every release has stored, and run earlier programs beside the new ones.
func (c *checker) partsOfData() (parts []func(*checker)) {
	all, commits, err := c.releases()
	if err != nil {
		c.item("data", func() []string { return one(err) })
		return nil
	}
	for i, release := range all {
		isNewest := i == len(all)-1
		if *quick && i > 0 && !isNewest {
			continue
		}
		parts = append(parts, func(c *checker) { c.checkRelease(release, isNewest) })
	}
	previous := len(all) - 1
	parts = append(parts, func(c *checker) { c.checkMixed(all[previous], commits[previous]) })
	for _, old := range oldWorkloadCases {
		commit := commits[slices.Index(all, old.release)]
		parts = append(parts, func(c *checker) { c.checkOldWorkload(old, commit) })
	}
	return parts
}

// compareAnswers wants the routes and the fields that releases had, among those that the parts have seen.
func (c *checker) compareAnswers() {
	c.compareLines("http", "http.txt", c.routes, routeOf)
	var fields []string
	for f := range c.seen {
		fields = append(fields, f)
	}
	c.compareLines("json", "json.txt", fields, func(l string) string { before, _, _ := strings.Cut(l, ":"); return before })
}

func (c *checker) checkRelease(release string, newest bool) {
	dir := c.recordingDir(release)
	item := func(what string, check func() []string) {
		if name := "data " + release + " " + what; c.wants(name) {
			c.item(name, check)
		}
	}
	stored := func(name string) bool { // the first release had fewer formats
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	for _, p := range []struct{ what, probe, dir string }{
		{"key derivation vectors", "derive", "derive"}, {"canonical constraints", "policy", "policy"}, {"encrypted store", "persist", "store"},
		{"encrypted store that two releases wrote", "persist", "moved"}, {"encrypted store in the middle of a rotation", "persist", "rotating"},
		{"sealed mail", "mail", "mail"}, {"mailbox and its client", "mailbox", "mailbox"},
		{"sealing keys of the simulator", "sealing", "sealing"}, {"receipt", "receipt", "bolt"},
		{"signed attestation result, with its JWKS", "ear", "attest"},
		{"vectors of blobs, roots and records", "vectors", vectorsFolder},
	} {
		if !stored(p.dir) {
			continue
		}
		item(p.what, func() []string {
			return one(c.onCopy(filepath.Join(dir, p.dir), func(s *site) error { return c.probe(p.probe, "read", s.dir) }))
		})
	}
	if stored(vectorsFolder) {
		item("vectors that stay published", func() []string { return c.compareVectors(filepath.Join(dir, vectorsFolder)) })
	}
	item("signed attestation result, with the cluster file", func() []string { return one(c.onCopy(filepath.Join(dir, "attest"), (*site).verifyToken)) })
	item("collateral", func() []string { return one(c.onCopy(filepath.Join(dir, "collateral"), (*site).verifyCollateral)) })
	if stored("evidence") {
		verify := func(s *site) error { return s.verifyEvidence(filepath.Base(dir) == releaseWithOverdueFirmware) }
		item("evidence of AMD's machines and from Azure", func() []string { return one(c.onCopy(filepath.Join(dir, "evidence"), verify)) })
	}
	item("configuration of a new cluster", func() []string { return one(c.onCopy(filepath.Join(dir, "bolt"), (*site).foundAgain)) })
	if stored(operatorFolder) {
		item("operator's folder and nodes' disks", func() []string {
			return one(c.onCopy(filepath.Join(dir, operatorFolder), (*site).recoverFromOperatorFolder))
		})
	}
	if stored(operatorFolder + "/" + snapshotFile) {
		item("operator's snapshot, journals and key records", func() []string {
			return one(c.onCopy(filepath.Join(dir, operatorFolder), (*site).restoreFromSnapshot))
		})
	}
	if name := "data " + release + " restored cluster folder"; stored(restoredFolder) && c.wants(name) {
		c.checkRestoredFolder(filepath.Join(dir, restoredFolder), name)
	}
	if stored(composeFolder) {
		item("Compose file and compose.lock", func() []string { return one(c.onCopy(filepath.Join(dir, composeFolder), (*site).compareLock)) })
	}
	if stored(mergedFolder) {
		merged := filepath.Join(dir, mergedFolder)
		item("merged Compose files", func() []string { return one(c.onCopy(merged, (*site).compareLock)) })
		item("Compose profiles from development", func() []string { return one(c.onCopy(merged, (*site).checkDevelopmentLock)) })
	}
	if stored(outdatedFolder) {
		item("snapshot records and outdated disks", func() []string {
			return one(c.onCopy(filepath.Join(dir, outdatedFolder), (*site).restoreOutdatedDisks))
		})
	}
	for _, kind := range []string{"file", "remote", "bolt"} {
		c.checkCluster(filepath.Join(dir, kind), "data "+release+" cluster with archive: "+kind, newest)
	}
	for _, more := range []struct{ dir, what string }{
		{devFolder, "folder of claviger dev"}, {"snapshot", "cluster with a snapshot"}, {"backups", "backups of files"}, {postgresFolder, "PostgreSQL"},
		{"recovered", "cluster that was recovered before"}, {"rotated", "rotated stores"}, {"disabled", "disabled version, handovers and AWS"},
		{secondRootFolder, "rotation after a recovery"}, {pinnedFolder, "pin and sealed data"}, {adminAPIFolder, "claviger api"},
	} {
		switch name := "data " + release + " " + more.what; {
		case !stored(more.dir) || !c.wants(name):
		case more.dir == postgresFolder && c.postgres == "":
			c.skip(name, noPostgres)
		default:
			c.checkCluster(filepath.Join(dir, more.dir), name, newest)
		}
	}
	if stored(stoppedFolder) && !*quick {
		seen := maps.Clone(c.seen) // json.txt must have only fields that -quick sees too
		c.checkCluster(filepath.Join(dir, stoppedFolder), "data "+release+" clean shutdown during a repair", newest)
		c.seen = seen
	}
}

// onCopy does something with a copy of stored files.
func (c *checker) onCopy(from string, do func(*site) error) error {
	s, err := c.newSite(from)
	if err != nil {
		return err
	}
	defer s.close()
	return do(s)
}

// checkCluster recovers a stored cluster and compares its keys, and what functions stored with them.
func (c *checker) checkCluster(dir, name string, newest bool) {
	if !c.wants(name) {
		return
	}
	var want clusterCase
	s, err := c.newSite(dir)
	if err == nil {
		defer s.close()
		err = s.load("expected.json", &want)
	}
	if err != nil {
		c.item(name, func() []string { return one(err) })
		return
	}
	recovered := false
	c.item(name+": recovery", func() []string {
		err := s.recoverCluster(&want)
		recovered = err == nil
		return one(err)
	})
	if !recovered {
		return
	}
	// An inventory has the day on which each key was last used. It shows what was stored only until somebody takes a key.
	c.checkReadings(s, name, want.Readings, true)
	c.checkTrail(s, name, &want)
	c.item(name+": keys", func() []string { return s.compareKeys(&want) })
	if want.Guest != nil {
		c.item(name+": certificates", func() []string { return s.compareCertificates(want.Guest) })
	}
	if _, err := os.Stat(s.path(dumpFile)); err == nil {
		if c.item(name+": a new server takes the dump", func() []string { err = s.loadDump(); return one(err) }); err != nil {
			return
		}
	}
	if len(want.Calls) > 0 {
		c.item(name+": functions and their store", func() []string { return s.compareCalls(&want) })
	}
	c.checkReadings(s, name, want.Readings, false)
	c.checkBackups(s, name, want.Backups)
	if filepath.Base(dir) == secondRootFolder {
		c.item(name+": copies of the disks", func() []string { return s.copyDisks(want.Readings) })
	}
	if filepath.Base(dir) == adminAPIFolder {
		c.item(name+": routes and error codes", func() []string { return one(s.callAdminRoutes()) })
	}
	c.item(name+": keys of weak constraints", func() []string { return s.compareWeakKeys(&want) })
	if ask := s.routes(&want); newest && ask != nil {
		c.item("http servers answer, "+want.Archive, func() []string { return one(ask()) })
	}
	if newest && filepath.Base(dir) == pinnedFolder {
		c.item(name+": the agent's routes and error codes", func() []string { return one(s.callSealRoutes()) })
	}
	if _, err := os.Stat(s.path(offlinePinFile)); err == nil {
		c.item(name+": a pin with seal_offline", func() []string { return one(s.sealInOutage()) })
	}
	if newest && want.Archive == "bolt" {
		c.item(name+": a lone voter", func() []string { return one(s.askLoneVoter()) })
	}
}

// checkBackups prints one item for each backup. Where the site has a database, all go into a new one.
func (c *checker) checkBackups(s *site, name string, all []backupCase) {
	if len(all) == 0 {
		return
	}
	for _, process := range []string{"fn", "app"} {
		if s.procs[process] != nil {
			s.end(true, process)
		}
	}
	var database string
	var err error
	if s.server != "" {
		database, err = s.newDatabase("restored")
	}
	for _, b := range all {
		c.item(name+": backup of "+b.Of, func() []string {
			if err != nil {
				return one(err)
			}
			return s.restore(&b, database)
		})
	}
}

// checkReadings prints one item for each run of readings of the same thing: for those with an inventory of keys, or for the others.
func (c *checker) checkReadings(s *site, name string, rest []reading, inventories bool) {
	for len(rest) > 0 {
		of := rest[0].Of
		n := slices.IndexFunc(rest, func(r reading) bool { return r.Of != of })
		if n < 0 {
			n = len(rest)
		}
		if slices.ContainsFunc(rest[:n], func(r reading) bool { return commandIn(r.Args) == "claviger key inventory" }) == inventories {
			c.item(name+": "+of, func() []string { return s.compareReadings(rest[:n]) })
		}
		rest = rest[n:]
	}
}

func (s *site) load(name string, v any) error {
	raw, err := os.ReadFile(s.path(name))
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, v)
}

// attestation is attest.json: when a result was signed, and the nonce that it answers.
type attestation struct {
	At    time.Time
	Nonce []byte
}

func (s *site) verifyToken() error {
	var a attestation
	if err := s.load("attest.json", &a); err != nil {
		return err
	}
	tokens, err := filepath.Glob(s.path("*.jwt"))
	if err != nil || len(tokens) == 0 {
		return fmt.Errorf("no results are stored: %w", err)
	}
	for _, name := range tokens {
		if err := s.claviger(nil, "attest", "verify", filepath.Base(name), "--cluster", "cluster.json", "--constraint", orders,
			"--nonce", base64.URLEncoding.EncodeToString(a.Nonce), "--at", a.At.Format(time.RFC3339),
			"--report-data", fmt.Sprintf("%x", [64]byte{})); err != nil {
			return fmt.Errorf("%s: %w", filepath.Base(name), err)
		}
	}
	return nil
}

// verifyCollateral verifies a quote with a stored directory and a stored bundle, and imports the bundle.
func (s *site) verifyCollateral() error {
	var a attestation
	if err := s.load("attest.json", &a); err != nil {
		return err
	}
	at := []string{"--root", "root.pem", "--at", a.At.Format(time.RFC3339)}
	var line struct {
		ID string `json:"id"`
		OK bool   `json:"ok"`
	}
	if err := s.claviger(&line, "quote", "verify", "--batch", "lines.jsonl", "--root", "root.pem"); err != nil || !line.OK || line.ID != "stored" {
		return fmt.Errorf("quote verify --batch: %+v: %w", line, err)
	}
	return errors.Join(
		s.refused("collateral", "fetch", "--quote", "quote.bin", "--url", "http://127.0.0.1:"+s.ports["7400"], "--attempts", "1", "--root", "root.pem", "--collateral-dir", "none"),
		s.claviger(nil, append([]string{"collateral", "show", "--collateral-dir", "cache"}, at...)...),
		s.claviger(nil, append([]string{"quote", "verify", "--quote", "quote.bin", "--collateral-dir", "cache"}, at...)...),
		s.claviger(nil, append([]string{"quote", "verify", "--quote", "quote.bin", "--bundle", "bundle.json"}, at...)...),
		s.claviger(nil, append([]string{"collateral", "import", "--collateral-dir", "inside", "--bundle", "bundle.json"}, at...)...),
		s.claviger(nil, "quote", "inspect", "quote.bin"),
	)
}

// foundAgain founds a new cluster with the files that 'claviger sim init' wrote for the stored one.
func (s *site) foundAgain() error {
	if err := errors.Join(os.RemoveAll(s.path("data")), os.Remove(s.path("cluster.json"))); err != nil {
		return err
	}
	if err := s.found(); err != nil {
		return err
	}
	return errors.Join(s.useReleaseQuota(), // and commands that read nothing stored, for their fields
		s.claviger(nil, "cluster", "may-stop", "c", "--wait", "--sim", "world.json"),
		s.claviger(nil, append([]string{"here", "--sim", "world.json"}, on("snp")...)...),
		s.claviger(nil, "version"),
	)
}

// useReleaseQuota obtains a key, and waits until 'cluster status' counts it in release_use. That field vanishes when the quota has
// refilled, which takes at most a second by default. With ten key releases a day, it takes over two hours.
func (s *site) useReleaseQuota() error {
	lowerQuotas := []string{"cluster", "quotas", "--machine", "10", "--binding", "10", "--constraints", "10"}
	if err := s.claviger(nil, signed(lowerQuotas, "operator.key")...); err != nil {
		return err
	}
	if _, err := s.key("derive", "--machine", "app", "--image", "orders", "--name", "db", "--purpose", "aes-256", "--generation", "1"); err != nil {
		return err
	}
	return s.until("cluster status has release_use", "a", func() bool {
		status, err := s.ask("cluster", "status", "--sim", "world.json")
		return err == nil && status["release_use"] != nil
	})
}

// found starts three nodes of a new cluster and waits until all of them vote.
func (s *site) found() error {
	if err := errors.Join(s.start("a", "clavigerd-sim", "--genesis", "a.yaml"), s.ready("a", "7301")); err != nil {
		return err
	}
	if err := errors.Join(s.start("b", "clavigerd-sim", "b.yaml"), s.start("c", "clavigerd-sim", "c.yaml"), s.ready("b", "7302"), s.ready("c", "7303")); err != nil {
		return err
	}
	return s.allVote("a")
}

// allVote waits until the cluster has three voters and nobody else.
func (s *site) allVote(process string) error {
	return s.until("all three nodes vote", process, func() bool {
		var status struct {
			Members []struct{ Voter bool }
		}
		err := s.claviger(&status, "cluster", "status", "--sim", "world.json")
		return err == nil && len(status.Members) == 3 && !slices.ContainsFunc(status.Members, func(m struct{ Voter bool }) bool { return !m.Voter })
	})
}
