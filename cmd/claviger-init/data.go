//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/pause"
)

const (
	// untrustedMountFlags are for file systems that the host can write. A symbolic link there could redirect the daemon,
	// which has CAP_DAC_OVERRIDE, to any file.
	untrustedMountFlags = noExecMountFlags | unix.MS_NOSYMFOLLOW
	// ext4Options override the superblock, which could ask for a kernel panic on errors.
	ext4Options  = "errors=remount-ro"
	inboxFolder  = "/run/claviger-in"
	minFreeBytes = 1 << 20 // with less free space, the data disk counts as full
)

// dataFolder is the mounted folder that holds the daemon's configuration and data.
type dataFolder struct {
	profile
	disks   diskFolders
	mounted bool
}

// open mounts the data and makes the daemon's user its owner. After a failure it retries until the VM's owner has fixed
// the problem. It returns false if ctx ends first.
func (f *dataFolder) open(ctx context.Context) bool {
	chooser := &diskChooser{templateFile: templateFile}
	f.mounted = retryUntilSuccess(ctx, func() error { return f.mountData(ctx, chooser) })
	return f.mounted && retryUntilSuccess(ctx, func() error { return adoptFiles(f.folder, daemonUser) })
}

// mountData mounts the host's shared folder or the data disk, depending on the profile.
func (f *dataFolder) mountData(ctx context.Context, chooser *diskChooser) error {
	if f.usesVirtiofs {
		if err := mount(dataLabel, f.folder, "virtiofs", untrustedMountFlags, ""); err != nil {
			return fmt.Errorf("no data: share a folder by virtiofs with the tag %s (%w)", dataLabel, err)
		}
		return nil
	}
	d, err := chooser.chooseDataDisk(ctx, f.disks.listDisks)
	if err != nil {
		return err
	}
	if err := mount(d.path, f.folder, "ext4", untrustedMountFlags, ext4Options); err != nil {
		return fmt.Errorf("the data disk is damaged or read-only: check it with e2fsck on another machine (%w)", err)
	}
	if err := growFileSystem(f.folder, d.size); err != nil {
		log.Printf("could not resize the file system of %s: %v", d.path, err)
	}
	log.Printf("the data is on %s (%d MiB)", d.path, d.size>>20)
	return nil
}

// close remounts the data read-only, which leaves a clean file system. An unmount would not, because the mount namespace
// of the daemon's thread still holds the mount.
func (f *dataFolder) close() {
	if f.mounted {
		new(errorThrottle).report(mount("", f.folder, "", unix.MS_REMOUNT|unix.MS_RDONLY|untrustedMountFlags, ""))
	}
}

// adoptFiles makes a user the owner of all files in a folder. It refuses a folder that contains links or special files.
func adoptFiles(folder string, user int) error {
	var chownErr error
	err := walkPlainFiles(folder, func(path string, info fs.FileInfo) error {
		if info.Sys().(*syscall.Stat_t).Uid != uint32(user) && chownErr == nil {
			chownErr = os.Lchown(path, user, user)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the data cannot be used: %w", err)
	}
	// A host may forbid changes of ownership in its shared folder. The daemon still works in that case.
	if err := errors.Join(chownErr, os.Chmod(folder, 0o700)); err != nil {
		log.Printf("could not change the owner or mode of the data: %q", err)
	}
	return nil
}

// walkPlainFiles visits folders and regular files, and fails on any other kind of file. Its errors are quoted, because
// the host chose the file names in them.
func walkPlainFiles(folder string, visit func(path string, info fs.FileInfo) error) error {
	return filepath.Walk(folder, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return fmt.Errorf("%q", err)
		}
		if !info.IsDir() && !info.Mode().IsRegular() {
			return fmt.Errorf("%q is a link or a special file: remove it", path)
		}
		if err := visit(path, info); err != nil {
			return fmt.Errorf("%q", err)
		}
		return nil
	})
}

// startWatching checks for a full data disk, and for new inbox disks, with which the VM's owner delivers files. It does so once
// before it returns, and then in the background until ctx ends.
func (f *dataFolder) startWatching(ctx context.Context) {
	var spaceErrors errorThrottle
	var seen []disk
	poll := func() {
		if f.hasInbox {
			seen = readNewInboxes(f.disks.listDisks(), seen, f.copyInbox)
		}
		spaceErrors.report(checkSpace(f.folder))
	}
	poll()
	go func() {
		for pause.For(ctx, pollInterval) == nil {
			poll()
		}
	}()
}

func checkSpace(folder string) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(folder, &stat); err != nil {
		return fmt.Errorf("the data disk does not answer: %w", err)
	}
	return checkFree(&stat)
}

func checkFree(stat *unix.Statfs_t) error {
	outOfBlocks := stat.Bavail*uint64(stat.Bsize) < minFreeBytes
	outOfInodes := stat.Files > 0 && stat.Ffree == 0 // a file system without an inode limit reports 0 Files
	if outOfBlocks || outOfInodes {
		return errors.New("the data disk is full: enlarge it and reboot. Reboot a key node only after 'claviger cluster may-stop' says yes")
	}
	return nil
}

// readNewInboxes calls read for each inbox disk that is not in seen, so an inbox is read once each time it is attached.
// It returns seen with the new inboxes added.
func readNewInboxes(disks, seen []disk, read func(disk) error) []disk {
	for _, d := range disks {
		if d.label != inboxLabel || slices.Contains(seen, d) {
			continue
		}
		seen = append(seen, d)
		if err := read(d); err != nil {
			log.Printf("the inbox %s was not copied completely: %v", d.path, err)
		} else {
			log.Printf("the inbox %s is copied: detach it", d.path)
		}
	}
	return seen
}

// copyInbox mounts an inbox disk read-only, and copies its folder "files" into the data folder.
func (f *dataFolder) copyInbox(d disk) error {
	mkdirErr := os.MkdirAll(inboxFolder, 0o700)
	mountErr := mount(d.path, inboxFolder, "ext4", untrustedMountFlags|unix.MS_RDONLY, ext4Options)
	if err := errors.Join(mkdirErr, mountErr); err != nil {
		return err
	}
	copyErr := copyFiles(inboxFolder+"/files", f.folder, daemonUser)
	unmountErr := unix.Unmount(inboxFolder, unix.MNT_DETACH)
	return errors.Join(copyErr, unmountErr)
}

// copyFiles copies the contents of one folder into another, and makes a user their owner. Each file is replaced atomically,
// so the daemon never sees a partial file.
func copyFiles(from, to string, user int) error {
	return walkPlainFiles(from, func(path string, info fs.FileInfo) (err error) {
		target := to + path[len(from):] // every walked path begins with from
		if info.IsDir() {
			err = durable.MkdirAll(target, 0o700)
		} else {
			err = copyFile(path, target)
		}
		if err != nil {
			return err
		}
		return os.Lchown(target, user, user)
	})
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	draft, err := durable.Begin(to, 0o600)
	if err != nil {
		return err
	}
	defer draft.Drop()
	if _, err := io.Copy(draft, source); err != nil {
		return err
	}
	return draft.Replace()
}
