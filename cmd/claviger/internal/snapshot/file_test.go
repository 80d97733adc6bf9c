package snapshot

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// A snapshot can still be unpacked after a user has extracted it and zipped it again with another tool.
func TestSnapshotZippedAgain(t *testing.T) {
	list, _ := json.Marshal(index{Format: formatVersion, Files: map[string]api.ID{member: sha256.Sum256([]byte(content))}})
	for archiver, members := range map[string]map[string]string{
		"folder entries": {"a/": "", "a/data/": "", member: content, indexName: string(list)},
		"outer folder":   {"m/" + member: content, "m/" + indexName: string(list), "m/.DS_Store": "x", "__MACOSX/m/._a": "x"},
		"backslashes":    {strings.ReplaceAll(member, "/", `\`): content, indexName: string(list)},
	} {
		var file bytes.Buffer
		archive := zip.NewWriter(&file)
		for name, text := range members {
			if _, err := addMember(archive, name, strings.NewReader(text)); err != nil {
				t.Fatal(err)
			}
		}
		if err := archive.Close(); err != nil {
			t.Fatal(err)
		}
		to := manageapi.Folder(t.TempDir())
		_, err := Unpack(bytes.NewReader(file.Bytes()), int64(file.Len()), to)
		if got, _ := to.Read(member); err != nil || string(got) != content {
			t.Errorf("%s: unpacked %q, %v; want %q", archiver, got, err, content)
		}
	}
}

func TestOnlyAbandonedCopiesAreRemoved(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "monday.zip")
	clitest.Write(t, name, zipMagic)
	if err := manageapi.Folder(dir).Write(".restore-1/"+copyName, strings.NewReader(zipMagic)); err != nil {
		t.Fatal(err)
	}
	inUse, err := Read(&cli.Streams{}, name, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer inUse.Close()
	RemoveLeftovers(dir)
	if left, _ := filepath.Glob(filepath.Join(dir, scratchPattern)); !slices.Equal(left, []string{inUse.scratch}) {
		t.Errorf("left %q, want only %s", left, inUse.scratch)
	}
}
