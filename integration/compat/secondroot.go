package main

import (
	"errors"
	"fmt"
	"os"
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
		_, err := s.ask(g.command("disk", "format", disk, name)...)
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
	if err := errors.Join(s.startApp("laptop"), s.claviger(nil, rotation(shop)...), s.rotate("acme/"+appFolder, "app"), useKeys("after")); err != nil {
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
