package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// The cluster keeps audit trails from feature level auditLevel on.
const (
	lastWithoutTrail = "0.10.0"
	auditLevel       = 18
)

// auditSite has a guest that stays on the old release, and a collector of its policy's trail.
type auditSite struct {
	*site
	old       string // the folder of the old commands
	guest     guest
	collected []byte
}

// auditAcrossUpdate updates an old cluster node by node, takes a snapshot and restores it, and reads the trail at each stage.
func (s *site) auditAcrossUpdate(old string) error {
	a := &auditSite{site: s, old: old}
	for _, stage := range []func() error{a.startOldCluster, a.updateNodes, a.takeSnapshot, a.restoreSnapshot, a.checkRestoredTrail} {
		if err := stage(); err != nil {
			return err
		}
	}
	return nil
}

func (a *auditSite) startOldCluster() (err error) {
	a.bin = a.old
	defer func() { a.bin = a.c.bin }()
	if err := errors.Join(a.bootstrapOverNetwork(), a.team()); err != nil {
		return err
	}
	a.guest, err = a.admitGuest()
	return err
}

func (a *auditSite) updateNodes() error {
	for i, slot := range []string{"a", "b", "c"} {
		if err := errors.Join(a.obtainKey("unlisted"), a.wantRefusal("nodes are upgraded", "--key", "alice", "--timeout", "5s")); err != nil {
			return fmt.Errorf("with %d new nodes: %w", i, err)
		}
		a.end(true, slot)
		if err := errors.Join(a.bootNode(i, slot), a.ready(slot, strconv.Itoa(7301+i)), a.allVote(slot)); err != nil {
			return err
		}
	}
	return a.until("the feature level rises", "a", func() bool {
		var status struct{ Level int }
		return a.claviger(&status, "cluster", "status", "--sim", "world.json") == nil && status.Level >= auditLevel
	})
}

func (a *auditSite) takeSnapshot() error {
	return errors.Join(
		a.obtainKey("kept"),
		a.claviger(nil, signed([]string{"audit", "grant", shop, "--out", "first.grant"}, "alice")...),
		a.wantTrail("before_trail 1:kept", "--grant", "first.grant", "--cursor", "cursor"),
		a.claviger(nil, "cluster", "snapshot", "production", snapshotFile, "--sim", "world.json"),
		a.obtainKey("lost"),
		a.wantTrail("2:lost", "--grant", "first.grant", "--cursor", "cursor"),
		a.claviger(nil, "log", "publish", "./published", "--sim", "world.json"),
	)
}

func (a *auditSite) restoreSnapshot() error {
	a.stop(false)
	if err := a.remove("disk-*"); err != nil {
		return err
	}
	_, err := a.restoreCluster(snapshotFile)
	return err
}

// checkRestoredTrail wants the line that has the number of a lost one, although the cursor has passed that number.
func (a *auditSite) checkRestoredTrail() error {
	err := errors.Join(
		a.claviger(nil, signed([]string{"repair", shop}, "alice", "bob")...),
		a.claviger(nil, signed([]string{"repair", shop, "--confirm"}, "alice", "bob")...),
		a.obtainKey("kept"),
		a.wantRefusal("recovered", "--grant", "first.grant", "--cursor", "cursor"),
		a.claviger(nil, signed([]string{"audit", "grant", shop, "--out", "second.grant"}, "alice")...),
		a.wantTrail("recovery 2:kept", "--grant", "second.grant", "--cursor", "cursor"),
		a.wantTrail("before_trail 1:kept recovery 2:kept", "--key", "alice"),
	)
	if err != nil {
		return err
	}
	return errors.Join(
		os.WriteFile(a.path("trail.jsonl"), a.collected, 0o600),
		a.claviger(nil, "log", "publish", "./published", "--sim", "world.json"),
		a.claviger(nil, "audit", "verify", "trail.jsonl", "--log", "published", "--sim", "world.json"),
	)
}

// obtainKey runs the old guest, which verifies its receipt.
func (a *auditSite) obtainKey(name string) error {
	_, err := a.c.output(a.dir, nil, filepath.Join(a.old, "claviger"), append(a.guest.command("run"), "--key", name+"=key", "--", "true")...)
	return err
}

func (a *auditSite) wantRefusal(text string, flags ...string) error {
	if _, err := a.readTrail(flags...); err == nil || !strings.Contains(err.Error(), text) {
		return fmt.Errorf("claviger audit must fail with %q: %v", text, err)
	}
	return nil
}

// wantTrail compares the releases, written as NUMBER:NAME, and the reasons of the gaps between them.
func (a *auditSite) wantTrail(want string, flags ...string) error {
	out, err := a.readTrail(flags...)
	if err != nil {
		return err
	}
	a.collected = append(a.collected, out...)
	var words []string
	for raw := range bytes.Lines(out) {
		var line struct {
			Name, Reason, Node string
			Number             int
		}
		if err := json.Unmarshal(raw, &line); err != nil {
			return err
		}
		if line.Node == "" {
			words = append(words, cmp.Or(line.Reason, fmt.Sprintf("%d:%s", line.Number, line.Name)))
		}
	}
	if got := strings.Join(words, " "); got != want {
		return fmt.Errorf("the trail has %q, want %q", got, want)
	}
	return nil
}
