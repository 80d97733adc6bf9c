package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var releaseName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,40}$`)

// record writes down what the checkout promises: its Go API, its commands, data that it has stored, and what its servers and
// commands answer. Data of earlier releases stays. All else becomes that of this release, so run the check first.
func (c *checker) record(release string) error {
	if !releaseName.MatchString(release) {
		return fmt.Errorf("-record %q: use 1 to 41 of a-z, 0-9, '.' and '-'", release)
	}
	dir := c.recordingDir(release)
	if c.isRecorded(release) {
		return fmt.Errorf("%s is recorded already", release)
	}
	if c.postgres == "" {
		return errors.New(noPostgres)
	}
	if breaks := c.build(); len(breaks) > 0 {
		return errors.New(breaks[0])
	}
	commands, err := c.commands()
	if err != nil {
		return err
	}
	if err := errors.Join(c.recordAPI(), c.writeLines("cli.txt", "Every command, its flags, and how many arguments it takes.", commands)); err != nil {
		return err
	}
	if err := c.recordData(dir); err != nil {
		return err
	}
	if err := c.recordMemory(dir); err != nil {
		return err
	}
	if err := c.saveRecording(release); err != nil {
		return err
	}
	commit, err := c.output(c.root, nil, "git", "rev-parse", "HEAD")
	if err != nil {
		return err
	}
	list := filepath.Join(c.here, "data", "releases.txt")
	all, err := readLines(list)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	all = append(all, release+" "+strings.TrimSpace(string(commit)))
	if err := os.WriteFile(list, []byte("# Recordings beside this file and their commits, oldest release first.\n"+strings.Join(all, "\n")+"\n"), 0o644); err != nil {
		return err
	}
	// What commands and servers answer is what they answer to the check itself.
	clear(c.seen)
	c.routes = nil
	c.checkRelease(release, true)
	if c.failed > 0 {
		return errors.New("the release does not open what it has just stored")
	}
	var fields []string
	for f := range c.seen {
		fields = append(fields, f)
	}
	return errors.Join(
		os.RemoveAll(filepath.Join(c.here, "accepted.txt")),
		c.writeAnswers("http.txt", "Every route, what it takes, and what it answers. Made by asking a running cluster.", c.routes),
		c.writeAnswers("json.txt", "Fields that commands print with --json.", fields),
	)
}

// noLocalPaths refuses recorded files that name a folder of this machine.
func (c *checker) noLocalPaths(dir string) error {
	return filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := os.ReadFile(name)
		for _, folder := range []string{c.root, c.here, c.tmp} {
			if bytes.Contains(raw, []byte(folder)) {
				return fmt.Errorf("%s names the folder %s", name, folder)
			}
		}
		return err
	})
}

// byChance matches fields that one run has and the next one lacks: those about the calls of the last moments, about days that are ahead,
// about a node that has not answered in time, about an agent that is still starting, about a quota that refills within a second, and about
// a slow disk.
var byChance = regexp.MustCompile(`^GET /status 200 calls\.(outcomes\.|longest\[)|^claviger cluster status: (next_evaluations|firmware_risk\.uncounted|exceptions\.incomplete)` +
	`|^claviger agent --audit-file: (error|response\.cached) ` +
	`|^GET /v1/cluster 200 release_use` +
	`|^claviger cluster status: \S*slow_write_ms |^claviger cluster may-stop \w+: slow_disks` +
	`|^\w+ api:\S+ \d+ (warnings\[|loses_incomplete|gaps\[\]\.(node|until|first_time) )`)

// writeAnswers writes a listing of routes or fields, without those that are there only by chance.
func (c *checker) writeAnswers(file, about string, lines []string) error {
	return c.writeLines(file, about, slices.DeleteFunc(lines, byChance.MatchString))
}

func (c *checker) recordData(dir string) error {
	for probe, name := range map[string]string{"policy": "policy", "persist": "store", "mail": "mail", "mailbox": "mailbox"} {
		if err := errors.Join(os.MkdirAll(filepath.Join(dir, name), 0o755), c.probe(probe, "write", filepath.Join(dir, name))); err != nil {
			return err
		}
	}
	rotating := filepath.Join(dir, "rotating")
	if err := errors.Join(os.MkdirAll(rotating, 0o755), c.probe("persist", "rotate", rotating)); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, "derive"), 0o755); err != nil {
		return err
	}
	published := filepath.Join(c.root, publishedVectors, "derivation.json")
	if err := copyTree(filepath.Join(dir, "derive", "vectors.json"), published); err != nil {
		return err
	}
	if err := c.probe("derive", "write", filepath.Join(dir, "derive")); err != nil {
		return err
	}
	if err := copyTree(filepath.Join(dir, vectorsFolder), filepath.Join(c.root, publishedVectors)); err != nil {
		return err
	}
	if before, err := c.newestData("store"); err == nil {
		moved := filepath.Join(dir, "moved")
		if err := errors.Join(copyTree(moved, before), c.probe("persist", "move", moved)); err != nil {
			return err
		}
	}
	if err := c.recordDev(filepath.Join(dir, devFolder)); err != nil {
		return fmt.Errorf("claviger dev: %w", err)
	}
	return c.recordFolders(dir)
}

// recordedFolders are the parts of a recording that -only can select.
var recordedFolders = []string{
	composeFolder, mergedFolder, restoredFolder, "disabled", "recovered", "rotated", "bolt", "file", "remote", "backups", postgresFolder,
	"snapshot", secondRootFolder, operatorFolder, outdatedFolder, pinnedFolder, adminAPIFolder, stoppedFolder,
}

// recordFolders records the wanted folders that dir does not have yet.
func (c *checker) recordFolders(dir string) error {
	for _, kind := range recordedFolders {
		if _, err := os.Stat(filepath.Join(dir, kind)); err == nil || !c.wants(kind) {
			continue
		}
		if err := c.recordFolder(kind, dir); err != nil {
			return fmt.Errorf("the folder %s: %w", kind, err)
		}
		fmt.Fprintln(c.out, "recorded", kind)
	}
	return nil
}

// recordMissing adds folders to a release that is already recorded. The checkout must be at the commit of that release.
func (c *checker) recordMissing(release string) error {
	names, commits, err := c.releases()
	if err != nil {
		return err
	}
	head, err := c.output(c.root, nil, "git", "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*")
	if err != nil {
		return err
	}
	if at := slices.Index(names, release); at < 0 || commits[at] != strings.TrimSpace(string(head)) {
		return fmt.Errorf("run this in a clean checkout of the commit that data/releases.txt has for %s", release)
	}
	if breaks := c.build(); len(breaks) > 0 {
		return errors.New(breaks[0])
	}
	if err := c.recordFolders(c.recordingDir(release)); err != nil {
		return err
	}
	return c.saveRecording(release)
}

// recordMemory keeps the file in which an operator's key remembers what it has signed: recovering one cluster writes it, and
// the operator of another one has it from then on.
func (c *checker) recordMemory(dir string) error {
	const name = "operator.key.epochs"
	return c.onCopy(filepath.Join(dir, "remote"), func(s *site) error {
		var want clusterCase
		if err := s.load("expected.json", &want); err != nil {
			return err
		}
		if err := s.recoverCluster(&want); err != nil {
			return err
		}
		raw, err := os.ReadFile(s.path(name))
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(dir, "file", name), raw, 0o644)
	})
}

// recordFolder records one of recordedFolders below dir.
func (c *checker) recordFolder(kind, dir string) error {
	s, err := c.newSite("")
	if err != nil {
		return err
	}
	defer s.close()
	folder := filepath.Join(dir, kind)
	switch kind {
	case composeFolder:
		return s.recordCompose(folder)
	case mergedFolder:
		return s.recordMergedCompose(folder)
	case operatorFolder:
		return s.recordOperatorFolder(folder)
	case restoredFolder:
		return s.recordRestoredFolder(folder)
	case outdatedFolder:
		return s.recordOutdatedDisks(folder)
	}
	return s.recordCluster(kind, dir)
}

// recordCluster bootstraps a cluster, uses it, ends it, and keeps its files in a folder named kind. The archives are of that kind, or else files.
func (s *site) recordCluster(kind, dir string) (err error) {
	archive := "file"
	if kind == "bolt" || kind == "remote" {
		archive = kind
	}
	want := &clusterCase{About: "ended at once, as by a loss of power", Archive: archive, Policy: []string{"--genesis-policy"}, Fate: []string{"--destroyed", "all"},
		Recovery: "{archives: [data/a, data/b, data/c], receipts: [receipt.json]}"}
	if err := errors.Join(s.claviger(nil, "sim", "init", "."), s.archiveKind(archive), s.mapPorts(s.ports)); err != nil {
		return err
	}
	switch kind {
	case "remote":
		err = errors.Join(s.archiveServer(), s.listInGenesis())
	case "file":
		err = s.encryptShares()
	case stoppedFolder:
		err = s.prepareCleanShutdowns()
	}
	if err != nil {
		return err
	}
	if err := s.found(); err != nil {
		return err
	}
	if err := s.handOut(want); err != nil {
		return err
	}
	switch kind {
	case "bolt":
		err = errors.Join(s.useFunctions(want), s.useCallers(want), s.useNoData(want), s.gather(want, orders), s.setQuotas(want), s.publishLog(want), s.keepToken(filepath.Join(dir, "attest")),
			s.keepCollateral(filepath.Join(dir, "collateral")), s.keepEvidence(filepath.Join(dir, "evidence")), s.keepWorld(filepath.Join(dir, "sealing")))
	case "file":
		err = errors.Join(s.govern(want), s.governMachines(want), s.nameBuilds(want), s.bindFunctions(want), s.changeOperator(),
			s.changePolicy(want), s.plannedStop(want))
	case "remote":
		err = errors.Join(s.useApp(want), s.nameWrapped(want), s.keepLeaveOnStop(want, true),
			s.keepListsForRecovery(want), s.stopAllBut("a"))
	case "backups":
		err = s.keepBackups(want)
	case postgresFolder:
		err = s.keepDatabase(want)
	case "snapshot":
		err = errors.Join(s.govern(want), s.governMachines(want), s.nameBuilds(want), s.bindFunctions(want), s.setQuotas(want),
			s.useGuest(want, nil), s.leaveJoinKey(want), s.listByStatement(), s.leaveSnapshot(want),
			s.keepLeaveOnStop(want, true), s.keepListsForRecovery(want))
	case "recovered":
		err = errors.Join(s.team(), s.claviger(nil, setLeaveOnStop("--off")...),
			s.useGuest(want, func() error { return s.recoverOnce(want) }),
			s.keepLeaveOnStop(want, false), s.countReleases(want))
	case "disabled":
		err = errors.Join(s.team(), s.closeBeforeRecovery(want), s.allowAWS(want), s.leaveDisabled(want), s.leaveRevocations(want),
			s.keepClosing(want))
	case secondRootFolder:
		err = s.rotateAfterRecovery(want)
	case "rotated":
		err = s.keepRotated(want)
	case pinnedFolder:
		err = s.recordSealedData(want)
	case adminAPIFolder:
		err = s.recordAdminAPI(want)
	case stoppedFolder:
		err = s.recordStopped(want)
	}
	if err != nil {
		return err
	}
	// A node that loses power leaves padding at the end of its archive's last segment file.
	losesPower := slices.Contains([]string{"bolt", "snapshot", "recovered", adminAPIFolder}, kind)
	s.stop(!losesPower)
	return s.keep(want, filepath.Join(dir, kind))
}

// recordDev keeps the folder of 'claviger dev', which was killed.
func (c *checker) recordDev(dir string) error {
	s, err := c.newSite("")
	if err != nil {
		return err
	}
	defer s.close()
	want := &clusterCase{About: "the folder of 'claviger dev', which was killed", Archive: devFolder, Resumes: true}
	if err := s.dev(); err != nil {
		return err
	}
	if err := errors.Join(s.handOut(want), s.useFunctions(want)); err != nil {
		return err
	}
	s.stop(false)
	return s.keep(want, dir)
}

// archiveKind changes the configurations of 'claviger sim init', which have archive: bolt.
func (s *site) archiveKind(kind string) error {
	for _, slot := range []string{"a", "b", "c"} {
		raw, err := os.ReadFile(s.path(slot + ".yaml"))
		if err != nil {
			return err
		}
		to := "archive: " + kind
		if kind == "remote" {
			to = "archive_server: 127.0.0.1:7400\narchive: remote"
		}
		if !bytes.Contains(raw, []byte("\narchive: bolt ")) {
			return errors.New("'claviger sim init' does not write archive: bolt any more")
		}
		raw = bytes.Replace(raw, []byte("\narchive: bolt "), []byte("\n"+to+" "), 1)
		if err := os.WriteFile(s.path(slot+".yaml"), raw, 0o600); err != nil {
			return err
		}
	}
	if kind != "remote" {
		return nil
	}
	return os.WriteFile(s.path("archive.yaml"), []byte("listen: 127.0.0.1:7400\ndata: archives\narchive: bolt\n"), 0o600)
}

// handOut asks for keys of every purpose.
func (s *site) handOut(want *clusterCase) error {
	app := []string{"derive", "--machine", "app", "--image", "orders"}
	signed := []string{"public", "--policy", "S:" + strings.Repeat("49", 32) + " PROD:3 REVOKE:2 SEC:SECURE EXPIRE:P30D"}
	requests := [][]string{
		append(app[:5:5], "--name", "files", "--purpose", "raw/64"),
		append(app[:5:5], "--name", "inbox", "--purpose", "x25519"),
		append(app[:5:5], "--name", "signer", "--purpose", "ed25519"),
		append(app[:5:5], "--name", "signer", "--purpose", "p256"),
		append(app[:5:5], "--name", "backup", "--purpose", "age"),
		append(app[:5:5], "--name", "db", "--purpose", "aes-256"),
		append(signed[:3:3], "--name", "backup", "--purpose", "age"),
		append(signed[:3:3], "--name", "signer", "--purpose", "ed25519"),
	}
	for _, kind := range weakKinds {
		image := on(kind)
		if kind == "tdx" {
			image = append(app[1:5:5], "--kind", kind)
		}
		constraint, err := s.soundConstraint(image...)
		if err != nil {
			return err
		}
		requests = append(requests, slices.Concat([]string{"derive"}, image, []string{"--name", "db", "--purpose", "aes-256", "--policy", constraint}))
	}
	for _, args := range requests {
		sum, err := s.key(args...)
		if err != nil {
			return err
		}
		want.Keys = append(want.Keys, keyCase{Args: args, SHA256: sum})
	}
	if _, err := s.key(append(app, "--name", "db", "--purpose", "aes-256", "--receipt", "receipt.json")...); err != nil {
		return err
	}
	return s.countReleases(want)
}

// countReleases notes the size of the log of key releases.
func (s *site) countReleases(want *clusterCase) error {
	var status struct {
		Releases int `json:"log_size"`
	}
	err := s.claviger(&status, "cluster", "status", "--sim", "world.json")
	want.Releases = status.Releases
	return err
}

// publishLog publishes the log of key releases.
func (s *site) publishLog(want *clusterCase) error {
	const of = "published log and receipts"
	publish := []string{"log", "publish", "published", "--sim", "world.json"}
	watch := []string{"log", "watch", "published", "--cluster", "cluster.json", "--seen", "seen.txt"}
	if err := errors.Join(s.claviger(nil, publish...), s.claviger(nil, watch...)); err != nil {
		return err
	}
	verify := []string{"log", "verify", "receipt.json", "--cluster", "cluster.json", "--log", "published"}
	err := errors.Join(s.remember(want, of, []string{"epoch", "log_size", "log_root"}, watch...), s.remember(want, of, nil, verify...))
	want.Readings = append(want.Readings, reading{Of: of, Args: publish, Want: map[string]any{"epoch": 2.0}}, reading{Of: of, Args: verify}) // published beside it
	return err
}

// changePolicy has the operator admit a second build of the node, which is then the one that recovers.
func (s *site) changePolicy(want *clusterCase) error {
	var build struct{ Recommended string }
	if err := s.claviger(&build, "sim", "quote", "--sim", "world.json", "--machine", "builder", "--image", "clavigerd", "--kind", "tdx", "--image-version", "2", "--out", "build.bin"); err != nil {
		return err
	}
	config, err := os.ReadFile(s.path("a.yaml"))
	if err != nil {
		return err
	}
	first := regexp.MustCompile(`"(TD:[^"]+)"`).FindSubmatch(config)
	if first == nil {
		return errors.New("a.yaml has no node policy")
	}
	want.Policy, want.Image = []string{"--constraint", string(first[1]), "--constraint", build.Recommended}, "2"
	return errors.Join(os.Remove(s.path("build.bin")), s.claviger(nil, "cluster", "policy", "--sim", "world.json", "--add", build.Recommended, "--key", "operator.key"))
}

// plannedStop ends the epoch and waits for the nodes' final checkpoints.
func (s *site) plannedStop(want *clusterCase) error {
	want.About, want.Fate = "stopped by the operators, after a change of the node policy", []string{"--stopped", "all"}
	want.PlannedStop = true
	if err := s.claviger(nil, "cluster", "stop", "--sim", "world.json", "--key", "operator.key"); err != nil {
		return err
	}
	return s.until("three final checkpoints", "a", func() bool {
		finals, err := filepath.Glob(s.path("data/*/final-*.json"))
		return err == nil && len(finals) == 3
	})
}

// nameWrapped names the wrapped roots, which are not beside archives that claviger-archive has.
func (s *site) nameWrapped(want *clusterCase) error {
	files, err := filepath.Glob(s.path("data/a/roots-*.wrapped"))
	if err != nil || len(files) != 1 {
		return fmt.Errorf("%d files with wrapped roots: %w", len(files), err)
	}
	want.About = "nodes stopped one after the other, archives kept by claviger-archive"
	want.Recovery = "{archives: [archives], wrapped: [data/a/" + filepath.Base(files[0]) + "], receipts: [receipt.json]}"
	return nil
}

// keep stores the site's files, with the ports that 'claviger sim init' gives, and want as expected.json.
func (s *site) keep(want any, dir string) error {
	// The images are those of evaluated functions, which are evaluated again without them.
	if err := s.remove("*.log", "data/*/*.image"); err != nil {
		return err
	}
	raw, err := json.MarshalIndent(want, "", " ")
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(s.path("expected.json"), append(raw, '\n'), 0o600), s.mapPorts(s.portsToStore()), copyTree(dir, s.dir))
}
