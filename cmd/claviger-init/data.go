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
	// hostWritten are the flags for what the host writes. Its links could lead the daemon anywhere, with CAP_DAC_OVERRIDE.
	hostWritten = inert | unix.MS_NOSYMFOLLOW
	// ext4Options overrule the superblock, which may ask for a panic of the kernel.
	ext4Options = "errors=remount-ro"
	inboxFolder = "/run/claviger-in"
	fullBelow   = 1 << 20 // free bytes
)

// dataFolder has the daemon's configuration and data.
type dataFolder struct {
	profile
	disks   diskFolders
	mounted bool
}

// open mounts the data and gives it to the daemon's user. It waits until the owner has mended each problem, or ctx ends.
func (f *dataFolder) open(ctx context.Context) bool {
	chooser := &diskChooser{templateFile: templateFile}
	f.mounted = retry(ctx, func() error { return f.mount(ctx, chooser) })
	return f.mounted && retry(ctx, func() error { return adoptFiles(f.folder, daemonUser) })
}

func (f *dataFolder) mount(ctx context.Context, chooser *diskChooser) error {
	if f.sharedByTag {
		if err := mount(dataLabel, f.folder, "virtiofs", hostWritten, ""); err != nil {
			return fmt.Errorf("no data: share a folder by virtiofs with the tag %s (%w)", dataLabel, err)
		}
		return nil
	}
	d, err := chooser.choose(ctx, f.disks.list)
	if err != nil {
		return err
	}
	if err := mount(d.path, f.folder, "ext4", hostWritten, ext4Options); err != nil {
		return fmt.Errorf("the data disk is damaged or read-only: check it with e2fsck on another machine (%w)", err)
	}
	if err := growFileSystem(f.folder, d.size); err != nil {
		log.Printf("could not resize the file system of %s: %v", d.path, err)
	}
	log.Printf("the data is on %s (%d MiB)", d.path, d.size>>20)
	return nil
}

// close leaves a clean file system. An unmount would not, because the daemon's thread has the mount too.
func (f *dataFolder) close() {
	if f.mounted {
		new(lastProblem).report(mount("", f.folder, "", unix.MS_REMOUNT|unix.MS_RDONLY|hostWritten, ""))
	}
}

// adoptFiles refuses a folder with links or special files, and gives all other files to a user.
func adoptFiles(folder string, user int) error {
	var unowned error
	err := walkPlainFiles(folder, func(path string, info fs.FileInfo) error {
		if info.Sys().(*syscall.Stat_t).Uid != uint32(user) && unowned == nil {
			unowned = os.Lchown(path, user, user)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the data cannot be used: %w", err)
	}
	// A host may keep the owners of its shared folder. The daemon can work all the same.
	if err := errors.Join(unowned, os.Chmod(folder, 0o700)); err != nil {
		log.Printf("could not change the owner or mode of the data: %q", err)
	}
	return nil
}

// walkPlainFiles visits folders and regular files, and fails at anything else. Errors quote names, because the host has chosen them.
func walkPlainFiles(folder string, visit func(path string, info fs.FileInfo) error) error {
	return filepath.Walk(folder, func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && !info.Mode().IsRegular() {
			return fmt.Errorf("%q is a link or a special file: remove it", path)
		}
		if err == nil {
			err = visit(path, info)
		}
		if err != nil {
			return fmt.Errorf("%q", err)
		}
		return nil
	})
}

// watch looks at the inbox and the free space now, and then until ctx ends.
func (f *dataFolder) watch(ctx context.Context) {
	var space lastProblem
	var seen []disk
	look := func() {
		if f.hasInbox {
			seen = forNewInboxes(f.disks.list(), seen, f.readInbox)
		}
		space.report(checkSpace(f.folder))
	}
	look()
	go func() {
		for pause.For(ctx, pollInterval) == nil {
			look()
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
	if stat.Bavail*uint64(stat.Bsize) < fullBelow || (stat.Files > 0 && stat.Ffree == 0) {
		return errors.New("the data disk is full: enlarge it and reboot. Reboot a key node only after 'claviger cluster may-stop' says yes")
	}
	return nil
}

// forNewInboxes reads each inbox once for each time that it is attached. It returns the inboxes that it has seen.
func forNewInboxes(disks, seen []disk, read func(disk) error) []disk {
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

func (f *dataFolder) readInbox(d disk) error {
	if err := errors.Join(os.MkdirAll(inboxFolder, 0o700), mount(d.path, inboxFolder, "ext4", hostWritten|unix.MS_RDONLY, ext4Options)); err != nil {
		return err
	}
	return errors.Join(copyFiles(inboxFolder+"/files", f.folder, daemonUser), unix.Unmount(inboxFolder, unix.MNT_DETACH))
}

// copyFiles copies a folder over another. The daemon never sees a part of a file.
func copyFiles(from, to string, user int) error {
	return walkPlainFiles(from, func(path string, info fs.FileInfo) (err error) {
		target := to + path[len(from):]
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
