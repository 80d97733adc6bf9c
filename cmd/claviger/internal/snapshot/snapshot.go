// Package snapshot defines the file from which a cluster is restored. It is a zip archive of an operators' folder without its private
// keys. The last member lists the SHA-256 of all others.
//
// The hashes detect damage. They do not stop a forger, who can rewrite the list. The recovering enclave authenticates archives and
// wrapped roots. Nothing in the file shows that it is current or belongs to the reader's cluster, so the cluster id and the node policy
// must come from the operators' own records.
package snapshot

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

const (
	indexName     = "snapshot.index"
	formatVersion = 1

	maxIndexSize = 16 << 20 // bytes
	sizeSlack    = 16 << 20 // bytes by which the unpacked members may exceed the size of the snapshot
)

// MaxSize bounds the sum of all members, in bytes.
const MaxSize = 256 << 30

type index struct {
	Format   int               `json:"format"`
	Files    map[string]api.ID `json:"files"`
	Position Position          `json:"position,omitzero"`
}

// Position is how far the cluster had come at least, when a snapshot was taken. It is zero for a snapshot of release 0.11.0 or earlier.
type Position struct {
	Epoch    uint64 `json:"epoch"`
	Index    uint64 `json:"index"`    // in the Raft log; 0 if no node has reported it
	Sequence uint64 `json:"sequence"` // of the operators' last statement
}

// IsAheadOf reports whether the snapshot has a later state than a history that ends at this index of this epoch.
func (p Position) IsAheadOf(epoch, index uint64) bool {
	return p.Epoch > epoch || (p.Epoch == epoch && p.Index > index)
}

// ErrIncomplete says that a snapshot's archives end before the position that it records.
var ErrIncomplete = errors.New("the snapshot is incomplete")

// CheckReached returns ErrIncomplete if the newest history that an enclave has read from the snapshot ends before p.
func (p Position) CheckReached(epoch, index uint64) error {
	if !p.IsAheadOf(epoch, index) {
		return nil
	}
	found := fmt.Sprintf("only up to entry %d of epoch %d", index, epoch)
	if index == 0 {
		found = "no entry"
	}
	return fmt.Errorf("%w: it was taken at entry %d of epoch %d, but the enclave has read %s",
		ErrIncomplete, p.Index, p.Epoch, found)
}

var topLevelName = lazyregexp.New(`^(cluster\.(yaml|json)|node-policy\.json|pccs-ca\.pem|(functions-)?(registers\.json|firmware-\d{1,4}\.binarypb))$`)

// Allows reports whether a snapshot may contain a member with this name. It allows no private key, no program, and no path
// that leads out of the folder.
func Allows(name string) bool {
	folder, rest, _ := strings.Cut(name, "/")
	return topLevelName.MatchString(name) || (api.ValidSlot(folder) && manageapi.Readable.MatchString(rest))
}

// Pack atomically writes all files of the folder dir into a new snapshot. It returns the SHA-256 of the snapshot.
func Pack(dir, name string, at Position) (sum api.ID, err error) {
	file, err := durable.Begin(name, 0o600)
	if err != nil {
		return sum, err
	}
	defer file.Drop()
	hash := sha256.New()
	memberIndex := index{Format: formatVersion, Files: map[string]api.ID{}, Position: at}
	archive := zip.NewWriter(io.MultiWriter(file, hash))
	err = fs.WalkDir(os.DirFS(dir), ".", func(member string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		if !Allows(member) {
			return fmt.Errorf("%.100q does not belong in a snapshot", member)
		}
		content, err := manageapi.Folder(dir).Open(member)
		if err != nil {
			return err
		}
		defer content.Close()
		memberIndex.Files[member], err = addMember(archive, member, content)
		return err
	})
	if err != nil {
		return sum, err
	}
	raw, _ := json.Marshal(memberIndex)
	_, err = addMember(archive, indexName, bytes.NewReader(raw))
	if err := errors.Join(err, archive.Close()); err != nil {
		return sum, err
	}
	return api.ID(hash.Sum(nil)), file.Create()
}

// addMember adds a file to the archive, and returns its SHA-256. It does not compress, because most content is encrypted.
func addMember(archive *zip.Writer, name string, content io.Reader) (api.ID, error) {
	hash := sha256.New()
	member, err := archive.CreateHeader(&zip.FileHeader{Name: name, Modified: time.Now()})
	if err != nil {
		return api.ID{}, err
	}
	_, err = io.Copy(io.MultiWriter(member, hash), content)
	return api.ID(hash.Sum(nil)), err
}

// ErrDamaged says that a file is not a complete, unchanged snapshot.
var ErrDamaged = errors.New("the snapshot is truncated or altered, or the file is not a snapshot")

// Unpack verifies a snapshot while it writes the members into a folder, and returns its position. After an error, the caller must
// discard the folder.
func Unpack(file io.ReaderAt, size int64, to manageapi.Folder) (Position, error) {
	archive, err := zip.NewReader(file, size)
	if err != nil {
		return Position{}, ErrDamaged
	}
	members := originalMembers(archive)
	memberIndex, err := readIndex(members)
	if err != nil {
		return Position{}, err
	}

	// Encrypted members cannot be compressed, so a genuine snapshot never unpacks to much more than its own size.
	capacity := uint64(min(size, MaxSize)) + sizeSlack
	for _, f := range members {
		if f.Name == indexName {
			continue
		}
		if !Allows(f.Name) || f.UncompressedSize64 > capacity {
			return Position{}, fmt.Errorf("%w: it contains %+.100q", ErrDamaged, f.Name)
		}
		if err := unpackMember(f, memberIndex.Files[f.Name], to); err != nil {
			return Position{}, fmt.Errorf("%s: %w", f.Name, err)
		}
		capacity -= f.UncompressedSize64
		delete(memberIndex.Files, f.Name)
	}
	if len(memberIndex.Files) > 0 {
		return Position{}, fmt.Errorf("%w: %d files are missing", ErrDamaged, len(memberIndex.Files))
	}
	return memberIndex.Position, nil
}

func readIndex(members []*zip.File) (*index, error) {
	at := slices.IndexFunc(members, func(f *zip.File) bool { return f.Name == indexName })
	if at < 0 {
		return nil, ErrDamaged
	}
	member, err := members[at].Open()
	if err != nil {
		return nil, ErrDamaged
	}
	var memberIndex index
	if err := json.NewDecoder(io.LimitReader(member, maxIndexSize)).Decode(&memberIndex); err != nil {
		return nil, ErrDamaged
	}
	if memberIndex.Format != formatVersion {
		return nil, fmt.Errorf("the snapshot has format %d, which needs a newer claviger", memberIndex.Format)
	}
	return &memberIndex, nil
}

// originalMembers undoes what archivers add when somebody unpacks a snapshot and zips it again: entries for folders, the
// metadata of file managers, backslashes, and a folder around everything.
func originalMembers(archive *zip.Reader) (members []*zip.File) {
	var outerFolder string
	for _, f := range archive.File {
		f.Name = strings.ReplaceAll(f.Name, `\`, "/")
		folder, name := path.Split(f.Name)
		if name == indexName {
			outerFolder = folder
		}
		isMetadata := strings.HasPrefix(name, "._") || slices.Contains([]string{".DS_Store", "Thumbs.db", "desktop.ini"}, name)
		if name != "" && !isMetadata {
			members = append(members, f)
		}
	}
	for _, f := range members {
		f.Name = strings.TrimPrefix(f.Name, outerFolder)
	}
	return members
}

func unpackMember(f *zip.File, want api.ID, to manageapi.Folder) error {
	content, err := f.Open()
	if err != nil {
		return ErrDamaged
	}
	defer content.Close()
	hash := sha256.New()
	err = to.Write(f.Name, io.TeeReader(content, hash))
	if errors.Is(err, zip.ErrChecksum) || (err == nil && api.ID(hash.Sum(nil)) != want) {
		return ErrDamaged
	}
	return err
}
