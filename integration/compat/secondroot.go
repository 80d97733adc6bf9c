package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const secondRootFolder = "second-root"

const (
	diskSize = 20 << 20
	// storedDiskSize covers both LUKS2 headers and the first key slot. The rest of a new disk is padding, which would not compress.
	storedDiskSize = 288 << 10
)

// rotateAfterRecovery leaves an app and a guest whose policies were rotated in the second epoch. They have data under both roots.
func (s *site) rotateAfterRecovery(want *clusterCase) error {
	if err := s.team(); err != nil {
		return err
	}
	g, err := s.admitGuest()
	if err != nil {
		return err
	}
	call, _, err := s.appOfPolicy()
	if err != nil {
		return err
	}
	var ofApp, ofGuest clusterCase
	useKeys := func(name string) error {
		const app, guest = "store, keys and blobs of an app", "disks and keys of a guest"
		var sealed struct{ Answer []byte }
		disk := name + ".img"
		if err := errors.Join(s.claviger(&sealed, call("seal", name)...), os.WriteFile(s.path(disk), nil, 0o600)); err != nil {
			return err
		}
		_, err := s.ask(g.command("disk", "format", disk, name, "--no-integrity-unsafe")...)
		return errors.Join(err,
			s.remember(&ofGuest, guest, []string{"key", "bound_to", "version"}, g.command("disk", "test", disk, name)...),
			os.Truncate(s.path(disk), storedDiskSize),
			s.remember(&ofGuest, guest, nil, append(g.command("run"), "--key", name+"="+name+".key")...),
			s.remember(&ofApp, app, []string{"answer"}, call("unseal", string(sealed.Answer))...),
			s.remember(&ofApp, app, []string{"answer"}, call("key", name)...),
			s.remember(&ofApp, app, []string{"answer"}, call("read")...),
		)
	}
	if err := useKeys("before"); err != nil {
		return err
	}
	if err := s.recoverOnce(want); err != nil {
		return err
	}
	// After a loss, a rotated policy gets no new key name without this.
	if err := s.claviger(nil, signed([]string{"repair", shop, "acme/" + appFolder, "--all-started"}, "alice", "bob")...); err != nil {
		return err
	}
	if err := errors.Join(s.startApp("laptop"), s.rotateToNewestRoot(want, shop), s.rotateToNewestRoot(want, "acme/"+appFolder)); err != nil {
		return err
	}
	if err := errors.Join(s.awaitMovedStores("app"), useKeys("after")); err != nil {
		return err
	}
	s.end(true, "app")
	if err := s.keepDiskHolder(want, g); err != nil {
		return err
	}
	want.About = "the policies of an app and a guest were rotated after a recovery"
	want.Readings = append(append(want.Readings, ofGuest.Readings...), ofApp.Readings...)
	return s.countReleases(want)
}

// rotateToNewestRoot gives a policy a key version under the root of the last recovery. After a loss, a rotation must name that root.
func (s *site) rotateToNewestRoot(want *clusterCase, policy string) error {
	root := want.Recoveries + 1
	if err := s.claviger(nil, append(rotation(policy), "--generation", strconv.Itoa(root))...); err != nil {
		return err
	}
	current := object{"state": "current", "root": float64(root)}
	return asError(s.compareReadings([]reading{{Args: signed([]string{"key", "versions", policy}), Want: object{"versions": []any{current}}}}))
}

// keepDiskHolder remembers the holder of a disk. A later check has the disk at another path, so it tests a copy, which must not
// replace that holder.
func (s *site) keepDiskHolder(want *clusterCase, g guest) error {
	const of, disk = "holders of a disk's copies", "before.img"
	test := g.command("disk", "test", disk, "before")
	tested, err := s.ask(test...)
	if err != nil {
		return err
	}
	name, isDisk := strings.CutPrefix(fmt.Sprint(tested["holder"]), "disk:")
	if !isDisk {
		return fmt.Errorf("disk test prints the holder %v, want disk:KEY@UUID/COPY", tested["holder"])
	}
	held := reading{
		Of:   of,
		Args: signed([]string{"key", "inventory", shop}, "alice"),
		Want: object{"versions": []any{object{"counter": 1.0, "holders": []any{object{"kind": "disk", "name": name}}}}},
	}
	want.Readings = append(want.Readings, held, reading{Of: of, Args: test}, held)
	return errors.Join(asError(s.compareReadings([]reading{held})), os.Truncate(s.path(disk), storedDiskSize))
}

// copyDisks copies the disk of each reading that describes one.
func (s *site) copyDisks(readings []reading) (problems []string) {
	disks := slices.DeleteFunc(slices.Clone(readings), func(r reading) bool { return r.Args[0] != "disk" || r.Want["bound_to"] == nil })
	if len(disks) == 0 {
		return []string{"the recording has no disk"}
	}
	for _, r := range disks {
		problems = append(problems, one(s.copyDisk(r))...)
	}
	return problems
}

// fakeMapper returns the variable with which a command finds the stand-in for the device mapper.
func (s *site) fakeMapper() string {
	return "PATH=" + filepath.Join(s.c.root, "internal/testing/fakemapper")
}

// copyDisk gives a recorded disk some data, and copies it to a new one. A script stands in for the device mapper, so no sector is
// encrypted. The new disk must have the data, the same key name and policy, and the newest key version.
func (s *site) copyDisk(test reading) error {
	const headerSize, data, next = 16 << 20, "rows", "next.img"
	earlier, nameAndFlags := test.Args[2], test.Args[3:]
	before, err := os.ReadFile(s.path(earlier))
	if err != nil {
		return err
	}
	before = append(before, make([]byte, diskSize-len(before))...)
	copy(before[headerSize:], data)
	if err := errors.Join(os.WriteFile(s.path(earlier), before, 0o600), os.WriteFile(s.path(next), make([]byte, diskSize), 0o600)); err != nil {
		return err
	}
	format := []string{s.fakeMapper(), filepath.Join(s.bin, "claviger"), "disk", "format", "--no-integrity-unsafe", "--previous", earlier, next}
	if _, err := s.c.output(s.dir, nil, "env", append(format, nameAndFlags...)...); err != nil {
		return err
	}
	if copied, err := os.ReadFile(s.path(next)); err != nil || !bytes.Equal(copied[headerSize:], before[headerSize:]) {
		return errors.Join(fmt.Errorf("the copy of %s has other data", earlier), err)
	}
	if after, err := os.ReadFile(s.path(earlier)); err != nil || !bytes.Equal(after, before) {
		return errors.Join(fmt.Errorf("the copy has changed %s", earlier), err)
	}
	return asError(s.compareReadings([]reading{{
		Args: append([]string{"disk", "test", next}, nameAndFlags...),
		Want: object{"key": test.Want["key"], "bound_to": test.Want["bound_to"], "version": object{"counter": 2.0}},
	}}))
}
