package snapshot

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

const member, content = "a/data/roots-1-ab.wrapped", "the wrapped roots"

func TestDamageIsFound(t *testing.T) {
	dir, name := manageapi.Folder(t.TempDir()), filepath.Join(t.TempDir(), "s.zip")
	if err := dir.Write(member, strings.NewReader(content)); err != nil {
		t.Fatal(err)
	}
	sum, err := Pack(string(dir), name, Position{})
	whole, _ := os.ReadFile(name)
	if err != nil || sum != sha256.Sum256(whole) {
		t.Fatalf("Pack = %v, %v; want the SHA-256 of the file", sum, err)
	}
	to := manageapi.Folder(t.TempDir())
	unpack := func(raw []byte) error {
		_, err := Unpack(bytes.NewReader(raw), int64(len(raw)), to)
		return err
	}
	for size := range whole {
		if err := unpack(whole[:size]); !errors.Is(err, ErrDamaged) {
			t.Fatalf("unpack %d of %d bytes: got %v, want ErrDamaged", size, len(whole), err)
		}
	}
	if err := unpack(bytes.Replace(whole, []byte("the wrapped"), []byte("The wrapped"), 1)); !errors.Is(err, ErrDamaged) {
		t.Errorf("unpack with a changed byte: got %v, want ErrDamaged", err)
	}
	err = unpack(whole)
	if got, _ := to.Read(member); err != nil || string(got) != content {
		t.Errorf("unpack the intact snapshot: got %q, %v; want %q", got, err, content)
	}
}

// Unpack refuses an archive that has a forbidden file name, or whose files differ from its index.
func TestRepackedSnapshotIsRefused(t *testing.T) {
	sum := api.ID(sha256.Sum256([]byte(content)))
	for name, listed := range map[string]map[string]api.ID{
		"../cluster.json": {"../cluster.json": sum}, "setup.key": {"setup.key": sum}, "a/join.key": {"a/join.key": sum},
		"cluster.json": {"cluster.json": sum, member: sum}, // a member is missing
		"cluster.yaml": {},                                 // one is added
		member:         {member: {1}},                      // one is changed
	} {
		var file bytes.Buffer
		archive := zip.NewWriter(&file)
		list, _ := json.Marshal(index{Format: formatVersion, Files: listed})
		_, first := addMember(archive, name, strings.NewReader(content))
		_, second := addMember(archive, indexName, bytes.NewReader(list))
		if err := errors.Join(first, second, archive.Close()); err != nil {
			t.Fatal(err)
		}
		if _, err := Unpack(bytes.NewReader(file.Bytes()), int64(file.Len()), manageapi.Folder(t.TempDir())); !errors.Is(err, ErrDamaged) {
			t.Errorf("unpack an archive with %s: got %v, want ErrDamaged", name, err)
		}
	}
}
