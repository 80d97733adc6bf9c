package images

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/claviger/claviger/cmd/claviger/internal/secretscan"
	"github.com/claviger/claviger/internal/durable"
)

var errTooLarge = fmt.Errorf("the image has more than %d GiB or %d files", maxBytes>>30, maxEntries)

var setuidHelperNames = []string{"doas", "s6-overlay-suexec", "sudo"}

// Findings has the paths in an image that its user should know about.
type Findings struct {
	PrivateKeys  []string `json:"private_keys"`
	OutwardLinks []string `json:"outward_links"` // symbolic links with more ".." than their depth
	// SetuidHelpers are the programs with which entry points become root. Nearly every image has other setuid programs, such as passwd.
	SetuidHelpers []string `json:"setuid_helpers"`

	OtherSecrets map[string]secretscan.Finding `json:"other_secrets"`
}

// Inspect reads the layers of a pulled image. It refuses an image that is too large, or whose unpacking would reach outside its root.
func (i *Image) Inspect(ctx context.Context) (Findings, error) {
	scan := layerScan{secrets: map[string]foundSecret{}, outwardLinks: map[string]bool{}, setuidHelpers: map[string]int{}}
	for _, layer := range i.layers {
		scan.layer++
		if err := scan.readLayer(ctx, i.blobPath(layer.Digest)); err != nil {
			return Findings{}, fmt.Errorf("layer %d: %w", scan.layer, err)
		}
	}
	findings := Findings{OutwardLinks: slices.Sorted(maps.Keys(scan.outwardLinks)), OtherSecrets: map[string]secretscan.Finding{}}
	findings.SetuidHelpers = slices.Sorted(maps.Keys(scan.setuidHelpers))
	for _, name := range slices.Sorted(maps.Keys(scan.secrets)) {
		if finding := scan.secrets[name].finding; finding == secretscan.PrivateKey {
			findings.PrivateKeys = append(findings.PrivateKeys, name)
		} else {
			findings.OtherSecrets[name] = finding
		}
	}
	return findings, nil
}

// InspectOnce is like Inspect, but keeps the result in the cache. No digest protects that record, and an earlier release may have
// written it, so it is not for production builds.
func (i *Image) InspectOnce(ctx context.Context) (Findings, error) {
	file := filepath.Join(i.cache, strings.TrimPrefix(i.Digest, "sha256:")+".json")
	var findings Findings
	record, err := durable.Read(file, maxDocument)
	if err == nil && json.Unmarshal(record, &findings) == nil {
		return findings, nil
	}
	findings, err = i.Inspect(ctx)
	if err != nil {
		return Findings{}, err
	}
	record, err = json.Marshal(findings)
	if err != nil {
		return Findings{}, err
	}
	return findings, durable.Replace(file, record, 0o600)
}

type layerScan struct {
	layer         int
	bytes         int64
	entries       int
	secrets       map[string]foundSecret // by absolute path
	outwardLinks  map[string]bool        // by absolute path
	setuidHelpers map[string]int         // the layer that added each, by absolute path
	scanner       secretscan.Scanner
}

type foundSecret struct {
	finding secretscan.Finding
	layer   int // the one that added the file
}

func (s *layerScan) readLayer(ctx context.Context, blob string) error {
	file, err := os.Open(blob)
	if err != nil {
		return err
	}
	defer file.Close()
	content, err := decompress(bufio.NewReaderSize(file, 64<<10))
	if err != nil {
		return err
	}
	defer content.Close()
	archive := tar.NewReader(content)
	for ctx.Err() == nil {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
			return fmt.Errorf("not a valid tar archive: %w", err)
		}
		if err := s.checkEntry(header); err != nil {
			return err
		}
		s.trackLinks(header)
		if err := s.trackFiles(header, archive); err != nil {
			return fmt.Errorf("%q: %w", header.Name, err)
		}
	}
	return ctx.Err()
}

func decompress(blob *bufio.Reader) (io.ReadCloser, error) {
	magic, _ := blob.Peek(4) // the tar reader judges a shorter blob
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return gzip.NewReader(blob)
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		decoder, err := zstd.NewReader(blob, zstd.WithDecoderMaxWindow(128<<20))
		if err != nil {
			return nil, err
		}
		return decoder.IOReadCloser(), nil
	}
	return io.NopCloser(blob), nil
}

// checkEntry accepts absolute paths and links. Real images have them, and the unpacker and the container resolve them in the image.
func (s *layerScan) checkEntry(header *tar.Header) error {
	s.entries++
	if s.entries > maxEntries || header.Size < 0 || header.Size > maxBytes-s.bytes {
		return errTooLarge
	}
	s.bytes += header.Size
	if err := s.checkPath(header.Name); err != nil {
		return fmt.Errorf("the path %.200q %w", header.Name, err)
	}
	if header.Typeflag == tar.TypeSymlink && hasUserAttribute(header) {
		return fmt.Errorf("the symbolic link %.200q has an extended attribute of the class user, which Linux cannot store; "+
			"build the image without it", header.Name)
	}
	if header.Typeflag != tar.TypeLink {
		return nil
	}
	if err := s.checkPath(header.Linkname); err != nil {
		return fmt.Errorf("the link from %.200q to %.200q %w", header.Name, header.Linkname, err)
	}
	return nil
}

// hasUserAttribute finds an attribute that Docker ignores on a symbolic link, but at which the unpacker stops.
func hasUserAttribute(header *tar.Header) bool {
	for key := range header.PAXRecords {
		if strings.HasPrefix(key, "SCHILY.xattr.user.") {
			return true
		}
	}
	return false
}

// checkPath returns an error that completes a sentence about the path.
func (s *layerScan) checkPath(name string) error {
	if len(name) > maxPath {
		return errors.New("is too long")
	}
	if leavesRoot(name) {
		return errors.New("leaves the image's root")
	}
	for dir := path.Dir(path.Join("/", name)); dir != "/"; dir = path.Dir(dir) {
		if s.outwardLinks[dir] {
			return fmt.Errorf("leaves the image's root through the link %q", dir)
		}
	}
	return nil
}

// trackLinks records the symbolic links that point above the root. In a container they are harmless, because "/.." is "/".
func (s *layerScan) trackLinks(header *tar.Header) {
	name := path.Join("/", header.Name)
	target := header.Linkname
	if !path.IsAbs(target) {
		target = path.Dir(name) + "/" + target
	}
	delete(s.outwardLinks, name)
	if header.Typeflag == tar.TypeSymlink && leavesRoot(target) {
		s.outwardLinks[name] = true
	}
}

func leavesRoot(name string) bool {
	return strings.HasPrefix(path.Clean("./"+name)+"/", "../")
}

// trackFiles applies one entry to the sets of secrets and helpers. A file that a later layer deletes does not reach the guest's image.
func (s *layerScan) trackFiles(header *tar.Header, content io.Reader) error {
	name := path.Join("/", header.Name)
	if deleted, isWhiteout := strings.CutPrefix(path.Base(name), ".wh."); isWhiteout {
		if deleted == ".wh..opq" { // hides everything in its directory
			deleted = ""
		}
		prefix := strings.TrimSuffix(path.Join(path.Dir(name), deleted), "/") + "/"
		maps.DeleteFunc(s.secrets, func(file string, found foundSecret) bool {
			return found.layer < s.layer && strings.HasPrefix(file+"/", prefix)
		})
		maps.DeleteFunc(s.setuidHelpers, func(file string, layer int) bool {
			return layer < s.layer && strings.HasPrefix(file+"/", prefix)
		})
		return nil
	}
	delete(s.setuidHelpers, name)
	if header.FileInfo().Mode()&fs.ModeSetuid != 0 && slices.Contains(setuidHelperNames, path.Base(name)) {
		s.setuidHelpers[name] = s.layer
	}
	finding, err := s.scanner.Scan(name, content)
	if err != nil {
		return err
	}
	if header.Typeflag == tar.TypeLink {
		finding = s.secrets[path.Join("/", header.Linkname)].finding
	}
	delete(s.secrets, name)
	if finding != "" {
		s.secrets[name] = foundSecret{finding, s.layer}
	}
	return nil
}
