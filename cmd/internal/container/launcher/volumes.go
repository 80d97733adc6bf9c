//go:build linux

package launcher

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/durable"
)

// volumeLocksDir has a lock file for each volume, which is empty until the volume has been prepared in this boot.
const volumeLocksDir = "/run/claviger-volumes"

// prepareVolume creates or fills a volume before its first use in this boot. Later, another container may have it mounted, and
// would be left with a deleted directory.
func (l *launch) prepareVolume(name string) error {
	if err := os.MkdirAll(volumeLocksDir, 0o700); err != nil {
		return err
	}
	lock, err := os.OpenFile(filepath.Join(volumeLocksDir, name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return err
	}
	mark, err := io.ReadAll(lock)
	if err != nil {
		return err
	}

	volume := filepath.Join(container.VolumesDir, name)
	state, err := inspectDirectory(volume)
	if err != nil {
		return err
	}
	isFirstUse := len(mark) == 0
	if state == dirMissing || (isFirstUse && state != dirHasFiles) {
		if err := l.fillVolume(name, state); err != nil {
			return err
		}
	}
	_, err = lock.WriteAt([]byte("prepared"), 0)
	return err
}

// dirState ranks directories by how much they say about the contents of a volume.
type dirState int

const (
	dirMissing     dirState = iota
	dirEmpty                // as /srv and /mnt are in most images
	dirEmptyOfUser          // prepared for a user other than root
	dirHasFiles
)

func inspectDirectory(name string) (dirState, error) {
	dir, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return dirMissing, nil
	}
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	if _, err := dir.Readdirnames(1); !errors.Is(err, io.EOF) {
		return dirHasFiles, err
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(dir.Fd()), &stat); err != nil {
		return 0, err
	}
	const writableByOthers = unix.S_IWGRP | unix.S_IWOTH
	if stat.Uid != 0 || stat.Mode&writableByOthers != 0 {
		return dirEmptyOfUser, nil
	}
	return dirEmpty, nil
}

// fillVolume creates a missing volume, or replaces an empty one if an image has more for it.
func (l *launch) fillVolume(name string, state dirState) error {
	seed, err := l.findSeed(name, state)
	if err != nil || (seed == "" && state != dirMissing) {
		return err
	}
	if err := durable.MkdirAll(container.VolumesDir, 0o700); err != nil {
		return err
	}
	// The volume gets its name only when it is complete, so a power failure or a full disk leaves no half copy.
	draft := filepath.Join(container.VolumesDir, ".new-"+l.service.Name)
	defer os.RemoveAll(draft)
	writers, err := l.findFolderWriters(name)
	if err != nil {
		return err
	}
	if err := fillDraft(draft, seed, writers); err != nil {
		return err
	}
	// The kernel refuses to replace a directory that has files. os.Rename would refuse an empty one too.
	if err := unix.Rename(draft, filepath.Join(container.VolumesDir, name)); err != nil {
		return err
	}
	if state == dirMissing {
		l.reportf("has the new volume %s", name)
	}
	return durable.SyncDir(container.VolumesDir)
}

// findSeed returns the directory to copy into a volume, or "" if none ranks above best. It looks at the images of all services that
// share the volume, beginning with this one, because the others cannot fill it later.
func (l *launch) findSeed(volume string, best dirState) (seed string, err error) {
	for _, s := range slices.Concat([]container.Service{*l.service}, l.app.Services) {
		for _, v := range s.Volumes {
			if v.Name != volume || v.NoCopy || best == dirHasFiles {
				continue
			}
			dir, state, err := l.inspectMountPoint(&s, v.Target)
			if err != nil {
				return "", err
			}
			if state > best {
				seed, best = dir, state
			}
		}
	}
	return seed, nil
}

func (l *launch) inspectMountPoint(s *container.Service, target string) (string, dirState, error) {
	image, err := l.mountImage(s)
	if err != nil {
		return "", 0, err
	}
	dir, err := resolveIn(image, target+"/")
	if errors.Is(err, fs.ErrNotExist) {
		return "", dirMissing, nil
	}
	if err != nil {
		return "", 0, err
	}
	state, err := inspectDirectory(dir)
	return dir, state, err
}

// findFolderWriters returns the users other than root who may write to a data folder, in the order of the manifest.
func (l *launch) findFolderWriters(volume string) ([]ociUser, error) {
	writesFolder := func(v container.Volume) bool { return v.Name == volume && v.DataFolder && !v.ReadOnly }
	var writers []ociUser
	for _, s := range l.app.Services {
		if !slices.ContainsFunc(s.Volumes, writesFolder) {
			continue
		}
		image, err := l.mountImage(&s)
		if err != nil {
			return nil, err
		}
		user, _, err := resolveUser(image, s.User)
		if err != nil {
			return nil, fmt.Errorf("service %s: %w", s.Name, err)
		}
		if user.UID != 0 {
			writers = append(writers, user)
		}
	}
	return writers, nil
}

// giveToWriter gives a draft to the first of the writers, unless the image has already given it to one of them.
func giveToWriter(draft string, writers []ociUser) error {
	var stat unix.Stat_t
	if err := unix.Stat(draft, &stat); err != nil {
		return err
	}
	isOwner := func(user ociUser) bool { return user.UID == stat.Uid }
	if len(writers) == 0 || slices.ContainsFunc(writers, isOwner) {
		return nil
	}
	return filepath.WalkDir(draft, func(name string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(name, int(writers[0].UID), int(writers[0].GID))
	})
}

func fillDraft(draft, seed string, writers []ociUser) error {
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	if err := os.Mkdir(draft, 0o755); err != nil {
		return err
	}
	dir, err := os.Open(draft) // before the copy, so that Syncfs reports its write errors
	if err != nil {
		return err
	}
	defer dir.Close()
	if seed != "" {
		output, err := exec.Command("cp", "--archive", "--no-target-directory", seed, draft).CombinedOutput()
		if err != nil {
			firstLine, _, _ := bytes.Cut(output, []byte("\n"))
			return fmt.Errorf("copying the image's files: %w: %s", err, firstLine)
		}
	}
	if err := giveToWriter(draft, writers); err != nil {
		return err
	}
	return unix.Syncfs(int(dir.Fd()))
}
