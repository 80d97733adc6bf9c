package guestimage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/compose"
	"github.com/claviger/claviger/cmd/claviger/internal/secretscan"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// systemDirs are the usual subdirectories of files/.
var systemDirs = []string{"etc", "opt", "usr", "var"}

// listFiles finds and checks the entries of files/ that go into the image.
func (f *folder) listFiles() error {
	root := filepath.Join(f.dir, filesDir)
	for _, name := range systemDirs {
		misplaced := filepath.Join(f.dir, name)
		if f.project == nil && exists(misplaced) {
			return cli.Usagef("%s would not be part of the image. Move it to %s", misplaced, filepath.Join(root, name))
		}
	}
	if !exists(root) {
		return nil
	}
	if info, err := os.Stat(root); err == nil && !info.IsDir() && f.project != nil { // an unrelated file of the Compose project
		return nil
	}
	return fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return fmt.Errorf("%s: %w", root, err)
		}
		if name == "." {
			return nil
		}
		// A Compose project may keep unrelated data in files/, which the host must not get to read.
		top, _, _ := strings.Cut(name, "/")
		if f.project != nil && !slices.Contains(systemDirs, top) {
			f.warn("beside a Compose file, only these parts of " + root + " are added to the guest's root file system: " + strings.Join(systemDirs, ", "))
			return skipEntry(entry)
		}
		f.files = append(f.files, name)
		return f.checkFile(name, entry.Type())
	})
}

func skipEntry(entry fs.DirEntry) error {
	if entry.IsDir() {
		return fs.SkipDir
	}
	return nil
}

// checkFile refuses an entry of files/ that cannot or must not be copied into the image.
func (f *folder) checkFile(name string, kind fs.FileMode) error {
	file := filepath.Join(f.dir, filesDir, name)
	if f.project != nil && f.project.HasSecretsIn(file) {
		return cli.Usagef("%s has secrets of the Compose file, and the host can read the image. Move it out of %s/", file, filesDir)
	}
	if kind.IsDir() || kind.IsRegular() {
		return nil
	}
	if kind != fs.ModeSymlink {
		return cli.Usagef("%s is not a file, a directory or a symbolic link, so it cannot be part of the image", file)
	}
	target, err := os.Readlink(file)
	if err != nil {
		return err
	}
	// Links are copied as links. Other absolute targets, such as /dev/null, are meant to be resolved in the guest.
	inHome := strings.HasPrefix(target, "/home/") || strings.HasPrefix(target, "/root/")
	leavesFiles := !path.IsAbs(target) && !filepath.IsLocal(path.Join(path.Dir(name), target))
	if _, err := os.Stat(file); err == nil && (inHome || leavesFiles) {
		return cli.Usagef("%s links to %s, which would not be part of the image. Replace the link with a copy", file, target)
	}
	return nil
}

// checkForIgnoredFiles keeps the files that Git ignores out of a production image, as package compose does for bind mounts.
func (f *folder) checkForIgnoredFiles() error {
	if len(f.files) == 0 {
		return nil
	}
	err := f.findIgnoredFiles()
	if err != nil && f.development {
		f.warn(err.Error() + " (a production build refuses this)")
		return nil
	}
	return err
}

func (f *folder) findIgnoredFiles() error {
	root := filepath.Join(f.dir, filesDir)
	ignored, err := compose.IgnoredFiles(root, f.files)
	if err != nil {
		return fmt.Errorf("%s may have files that Git ignores (it cannot be checked: %w); make 'git status' work in this folder", root, err)
	}
	exposed := slices.DeleteFunc(ignored, func(name string) bool {
		info, err := os.Lstat(filepath.Join(root, name))
		return (err == nil && !info.Mode().IsRegular()) || f.isAllowedOrRemoved("/"+name) || f.isInAllowedFolder("/"+name)
	})
	if len(exposed) == 0 {
		return nil
	}
	others := ""
	if len(exposed) > 1 {
		others = " and " + cli.Count(len(exposed)-1, "other file")
	}
	return cli.Usagef("Git ignores %q%s, and the host can read the image; remove it, or add %q or its folder to %s if it is no secret",
		filepath.Join(root, exposed[0]), others, "allow = /"+exposed[0], settingsFile)
}

func (f *folder) isInAllowedFolder(file string) bool {
	return slices.ContainsFunc(f.settings.words("allow"), func(folder string) bool {
		return strings.HasPrefix(file, strings.TrimSuffix(folder, "/")+"/")
	})
}

// scanFiles looks for secrets in files/, and judges the private keys there and in the copies of the Compose file.
func (f *folder) scanFiles() error {
	scanner := &secretscan.Scanner{}
	var keys []compose.CopiedKey
	if f.project != nil {
		scanner = f.project.NewScanner()
		keys = slices.Clone(f.project.CopiedKeys())
	}
	for _, name := range f.files {
		file := filepath.Join(f.dir, filesDir, name)
		if info, err := os.Lstat(file); err == nil && !info.Mode().IsRegular() {
			continue
		}
		finding, err := scanner.ScanFile(file)
		switch {
		case err != nil:
			return err
		case finding == secretscan.PrivateKey:
			keys = append(keys, compose.CopiedKey{File: file, InImage: "/" + name})
		case finding != "" && !f.isAllowedOrRemoved("/"+name):
			f.warn(fmt.Sprintf("%s has %s, and the host can read the image; move it, or add 'allow = /%s' to %s", file, finding, name, settingsFile))
		}
	}
	for _, key := range keys {
		if !f.isAllowedOrRemoved(key.InImage) {
			f.hasPrivateKey = true
			f.warn(fmt.Sprintf("%s has a private key, which the build refuses because the host can read the image; "+
				"use a secret or a certificate from the cluster, or add 'allow = %s' to %s", key.File, key.InImage, settingsFile))
		}
	}
	return nil
}

// isAllowedOrRemoved reports whether image.conf has dealt with a file of the image.
func (f *folder) isAllowedOrRemoved(file string) bool {
	for name := file; name != "/"; name = path.Dir(name) {
		for _, pattern := range f.settings.words("remove") {
			if matches, _ := path.Match(path.Clean(pattern), name); matches {
				return true
			}
		}
	}
	return slices.Contains(f.settings.words("allow"), file)
}

// copyFiles adds the user's files to a tree of generated ones. It replaces none of those, and so never writes through a link.
func (f *folder) copyFiles(tree string) error {
	for _, name := range f.files {
		file := filepath.Join(f.dir, filesDir, name)
		err := copyEntry(file, filepath.Join(tree, name))
		if errors.Is(err, fs.ErrExist) {
			return cli.Usagef("%s conflicts with a file that the build generates. Remove it, or use a drop-in to change a unit", file)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func copyEntry(from, to string) error {
	info, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if info.IsDir() {
		return os.MkdirAll(to, 0o755)
	}
	if info.Mode().IsRegular() {
		return copyContent(from, to, info.Mode().Perm()|0o600)
	}
	target, err := os.Readlink(from)
	if err != nil {
		return err
	}
	return os.Symlink(target, to)
}

func copyContent(from, to string, mode fs.FileMode) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	copied, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(copied, source)
	return errors.Join(err, copied.Close())
}
