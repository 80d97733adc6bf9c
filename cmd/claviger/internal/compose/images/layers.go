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
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/claviger/claviger/internal/durable"
)

var errTooLarge = fmt.Errorf("the image has more than %d GiB or %d files", maxBytes>>30, maxEntries)

// Findings has the paths in an image that its user should know about.
type Findings struct {
	PrivateKeys  []string `json:"private_keys"`
	OutwardLinks []string `json:"outward_links"` // symbolic links with more ".." than their depth
}

// Inspect reads the layers of a pulled image. It refuses an image that is too large, or whose unpacking would reach outside its root.
func (i *Image) Inspect(ctx context.Context) (Findings, error) {
	scan := layerScan{keys: map[string]int{}, outwardLinks: map[string]bool{}}
	for _, layer := range i.layers {
		scan.layer++
		if err := scan.readLayer(ctx, i.blobPath(layer.Digest)); err != nil {
			return Findings{}, fmt.Errorf("layer %d: %w", scan.layer, err)
		}
	}
	return Findings{slices.Sorted(maps.Keys(scan.keys)), slices.Sorted(maps.Keys(scan.outwardLinks))}, nil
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
	layer        int
	bytes        int64
	entries      int
	keys         map[string]int  // the layer that added each private key, by absolute path
	outwardLinks map[string]bool // by absolute path
	finder       KeyFinder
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
		if err := s.trackKeys(header, archive); err != nil {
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
	if header.Typeflag != tar.TypeLink {
		return nil
	}
	if err := s.checkPath(header.Linkname); err != nil {
		return fmt.Errorf("the link from %.200q to %.200q %w", header.Name, header.Linkname, err)
	}
	return nil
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

// trackKeys applies one entry to the set of private keys. A key that a later layer deletes does not reach the guest's image.
func (s *layerScan) trackKeys(header *tar.Header, content io.Reader) error {
	name := path.Join("/", header.Name)
	if deleted, isWhiteout := strings.CutPrefix(path.Base(name), ".wh."); isWhiteout {
		if deleted == ".wh..opq" { // hides everything in its directory
			deleted = ""
		}
		prefix := strings.TrimSuffix(path.Join(path.Dir(name), deleted), "/") + "/"
		maps.DeleteFunc(s.keys, func(key string, layer int) bool { return layer < s.layer && strings.HasPrefix(key+"/", prefix) })
		return nil
	}
	isKey, err := s.finder.IsPrivateKey(name, content)
	if err != nil {
		return err
	}
	if header.Typeflag == tar.TypeLink {
		_, isKey = s.keys[path.Join("/", header.Linkname)]
	}
	delete(s.keys, name)
	if isKey {
		s.keys[name] = s.layer
	}
	return nil
}

// These recognize the same kinds of key as deploy/image/guest.check, which cannot look into a packed image.
var (
	pemKey      = regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY( BLOCK)?-----([ \t\r]*\n|(\\r)?\\n[\w+/]{20})`)
	ageKey      = regexp.MustCompile(`AGE-SECRET-KEY-(PQ-)?1[A-Z0-9]{58}`)
	keyFileName = regexp.MustCompile(`(\.p12|\.pfx|dropbear_\w+_host_key)$`)
)

// HasPrivateKey reports whether a text contains a private key in the format of PEM, OpenPGP or age.
func HasPrivateKey(text []byte) bool { return pemKey.Match(text) || ageKey.Match(text) }

// KeyFinder recognizes files with private keys. It reuses its buffer from one file to the next.
type KeyFinder struct{ buffer [64 << 10]byte }

// IsPrivateKey judges a file by its name and content. It does not search binary files, because TLS libraries contain keys for self-tests.
func (f *KeyFinder) IsPrivateKey(name string, content io.Reader) (bool, error) {
	const overlap = 256 // longer than a match
	kept := 0
	for {
		n, err := io.ReadFull(content, f.buffer[kept:])
		atEnd := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		chunk := f.buffer[:kept+n]
		switch {
		case err != nil && !atEnd:
			return false, err
		case bytes.IndexByte(chunk, 0) >= 0:
			return keyFileName.MatchString(name), nil
		case HasPrivateKey(chunk):
			return true, nil
		case atEnd:
			return len(chunk) > 0 && keyFileName.MatchString(name), nil
		}
		kept = copy(f.buffer[:], chunk[len(chunk)-overlap:])
	}
}
