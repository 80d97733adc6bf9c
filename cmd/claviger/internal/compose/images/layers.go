package images

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
)

var errTooLarge = fmt.Errorf("the image has more than %d GiB or %d files", maxBytes>>30, maxEntries)

// Inspect reads the layers of a pulled image. It refuses paths and links that leave the root, and an image that is too large.
// It returns the paths of the private keys that the unpacked image would have.
func (i *Image) Inspect(ctx context.Context) (privateKeys []string, err error) {
	scan := layerScan{keys: map[string]int{}}
	for _, layer := range i.layers {
		scan.layer++
		if err := scan.readLayer(ctx, i.blobPath(layer.Digest)); err != nil {
			return nil, fmt.Errorf("layer %d: %w", scan.layer, err)
		}
	}
	return slices.Sorted(maps.Keys(scan.keys)), nil
}

type layerScan struct {
	layer   int
	bytes   int64
	entries int
	keys    map[string]int // the layer that added each private key, by absolute path
	finder  KeyFinder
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
	if leavesRoot(header.Name) {
		return fmt.Errorf("the path %q leaves the image's root", header.Name)
	}
	target := header.Linkname
	if header.Typeflag == tar.TypeSymlink && !path.IsAbs(target) {
		target = path.Dir(path.Clean(header.Name)) + "/" + target
	}
	if leavesRoot(target) {
		return fmt.Errorf("the link from %q to %q leaves the image's root", header.Name, header.Linkname)
	}
	return nil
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
