package guestimage

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
)

// Files in the output directory.
const (
	diskImage   = "claviger.raw"
	kernelImage = "claviger.efi"
	stampFile   = "claviger.inputs" // says from what the development image was built

	// This is not cluster.json, so that a build into the cluster's folder cannot replace that folder's file.
	imageClusterFile = "claviger.cluster.json"
)

// updateDevelopmentImage builds the development image, unless the existing one was built from the same inputs.
func (w *workspace) updateDevelopmentImage(ctx context.Context, rebuild bool) error {
	inputs, err := w.hashInputs()
	if err != nil {
		return err
	}
	out := w.folder.out
	if !rebuild && isBuiltFrom(out, inputs) {
		w.folder.s.Notice("Nothing has changed, so " + filepath.Join(out, diskImage) + " is reused.")
		return nil
	}
	options := []string{"--dev", "--incremental"}
	if rebuild {
		options = append(options, "--", "--force", "--force") // given twice, it makes mkosi install the packages again
	}
	if err := w.buildImage(ctx, options...); err != nil {
		return err
	}
	stamp, err := stampOf(out, inputs)
	if err != nil {
		return err
	}
	return files.ReplaceBelow(out, filepath.Join(out, stampFile), []byte(stamp))
}

func isBuiltFrom(out, inputs string) bool {
	stamp, err := stampOf(out, inputs)
	if err != nil {
		return false
	}
	recorded, err := os.ReadFile(filepath.Join(out, stampFile))
	return err == nil && string(recorded) == stamp
}

// stampOf ties a hash of inputs to the present image, which an interrupted build or a script may replace without a new stamp.
func stampOf(out, inputs string) (string, error) {
	image, err := os.Stat(filepath.Join(out, diskImage))
	if err != nil {
		return "", err
	}
	return fmt.Sprintln(inputs, image.Size(), image.ModTime().UnixNano()), nil
}

// hashInputs returns a hash of the workspace. It covers the container images through the digests in the manifest.
func (w *workspace) hashInputs() (string, error) {
	sum := sha256.New()
	fmt.Fprintf(sum, "%q %d\n", w.folder.s.Getenv("DEBIAN_SNAPSHOT"), w.folder.fileDate().Unix())
	err := fs.WalkDir(os.DirFS(w.dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		content := ""
		if info.Mode().IsRegular() || path.Dir(name) == programsDir {
			content, err = hashFile(filepath.Join(w.dir, name))
		} else if !info.IsDir() {
			content, err = os.Readlink(filepath.Join(w.dir, name))
		}
		fmt.Fprintf(sum, "%q %v %q\n", name, info.Mode(), content)
		return err
	})
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

func hashFile(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	return string(sum.Sum(nil)), err
}
