package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// A recording is the data that one release has stored. Up to 0.11.0 it is the folder data/RELEASE. Later recordings are the
// archive data/RELEASE.tar.gz, so that a release adds one file to the repository instead of a thousand.

func (c *checker) isFolderRecording(release string) bool {
	_, err := os.Stat(filepath.Join(c.here, "data", release))
	return err == nil
}

func (c *checker) archivePath(release string) string {
	return filepath.Join(c.here, "data", release+".tar.gz")
}

func (c *checker) isRecorded(release string) bool {
	_, err := os.Stat(c.archivePath(release))
	return err == nil || c.isFolderRecording(release)
}

// recordingDir returns the folder with a recording's files. For an archive, that is a temporary folder; see unpackRecordings.
func (c *checker) recordingDir(release string) string {
	if c.isFolderRecording(release) {
		return filepath.Join(c.here, "data", release)
	}
	return filepath.Join(c.tmp, "recordings", release)
}

// unpackRecordings unpacks the archives of all releases. A missing archive is an error, because the checks would otherwise
// assume that the release stored nothing.
func (c *checker) unpackRecordings() error {
	releases, _, err := c.releases()
	if err != nil {
		return err
	}
	for _, release := range releases {
		if c.isFolderRecording(release) {
			continue
		}
		if err := c.unpackRecording(release); err != nil {
			return fmt.Errorf("unpacking the recording of %s: %w", release, err)
		}
	}
	return nil
}

func (c *checker) unpackRecording(release string) error {
	compressed, err := os.ReadFile(c.archivePath(release))
	if err != nil {
		return err
	}
	reader, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}
	archive, err := io.ReadAll(reader) // reading to the end verifies the checksum
	if err != nil {
		return err
	}
	dir := c.recordingDir(release)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return unpack(dir, archive)
}

// saveRecording writes the files in recordingDir to the release's archive. It then unpacks that archive, so that the rest of
// this run sees exactly what later runs will see. A recording that is a folder stays one.
func (c *checker) saveRecording(release string) error {
	dir := c.recordingDir(release)
	if err := c.noLocalPaths(dir); err != nil {
		return err
	}
	if c.isFolderRecording(release) {
		return nil
	}
	archive, err := packFiles(os.DirFS(dir))
	if err != nil {
		return err
	}
	if err := os.WriteFile(c.archivePath(release), archive, 0o644); err != nil {
		return err
	}
	return c.unpackRecording(release)
}

// packFiles returns a gzip-compressed tar archive. Like git, it keeps no owners, times or empty folders.
func packFiles(files fs.FS) ([]byte, error) {
	var packed bytes.Buffer
	compressor := gzip.NewWriter(&packed)
	archive := tar.NewWriter(compressor)
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content))}); err != nil {
			return err
		}
		_, err = archive.Write(content)
		return err
	})
	if err := errors.Join(err, archive.Close(), compressor.Close()); err != nil {
		return nil, err
	}
	return packed.Bytes(), nil
}
