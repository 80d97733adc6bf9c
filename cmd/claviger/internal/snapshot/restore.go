package snapshot

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/door"
	"github.com/claviger/claviger/internal/durable"
)

// Marker exists in a folder while it is being restored, and has the SHA-256 of the snapshot.
const Marker = "recovery/snapshot.sha256"

// originalFile keeps the snapshot's whole description for the operators to review.
const originalFile = "recovery/snapshot-cluster.yaml"

// Restore makes an operators' folder from a snapshot, as a whole or not at all. If dir was made from this file, it only follows
// edits of cluster.yaml, such as new addresses.
// NewKey makes the folder's management key and join key.
func Restore(s *cli.Streams, name, dir string, newKey func() (public, secret string)) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	hash := sha256.New()
	size, err := io.Copy(hash, io.LimitReader(file, MaxSize))
	if err != nil {
		return err
	}
	sum := fmt.Sprintf("%x", hash.Sum(nil))
	if marker, _ := door.Folder(dir).Read(Marker); string(marker) == sum {
		return writeNodes(dir)
	}
	if entries, err := os.ReadDir(dir); len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return cli.Usagef("--from unpacks the snapshot into a new folder, but %s is in use. Specify another folder", dir)
	}
	dir = filepath.Clean(dir)
	draft, err := os.MkdirTemp(filepath.Dir(dir), ".restore-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(draft)
	if err := Unpack(file, size, door.Folder(draft)); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := errors.Join(completeFolder(draft, newKey), clusterspec.Write(draft, Marker, []byte(sum))); err != nil {
		return err
	}
	s.Notice(fmt.Sprintf("the snapshot has the SHA-256 %s. %s gets a new setup.key and a new join key.\n"+
		"Its cluster.yaml lacks image, hooks, functions and your other access keys. Check them in %s, and copy them back", sum, dir, filepath.Join(dir, originalFile)))
	_ = os.Remove(dir) // it is empty or missing
	return durable.Rename(draft, dir)
}

// completeFolder writes the files that a snapshot leaves out.
func completeFolder(dir string, newKey func() (public, secret string)) error {
	public, setupKey := newKey()
	_, joinKey := newKey()
	spec, err := clusterspec.Load(dir, public)
	if err != nil {
		return err
	}
	// Whoever stores the snapshot can rewrite its description, and must not choose programs, allowed code or keys that way.
	original := spec.Marshal()
	spec = &clusterspec.Spec{Nodes: spec.Nodes, Moves: spec.Moves, Settings: spec.Settings, TimeServers: spec.TimeServers, Sim: spec.Sim,
		Access: map[string]clusterspec.Grant{"setup": {Key: public, Role: string(door.Admin)}}}
	contents := map[string]string{originalFile: string(original), clusterspec.File: string(spec.Marshal()), clusterspec.SetupKeyFile: setupKey, ".gitignore": clusterspec.GitIgnore}
	for _, slot := range spec.Slots() {
		if spec.Moves > 0 {
			contents[slot+"/"+door.JoinKeyFile] = joinKey
		}
	}
	for name, content := range contents {
		err = errors.Join(err, clusterspec.Write(dir, name, []byte(content)))
	}
	return errors.Join(err, writeNodes(dir))
}

func writeNodes(dir string) error {
	spec, err := clusterspec.Load(dir, "")
	if err != nil {
		return err
	}
	spec.DropPublicListener()
	for _, slot := range spec.Slots() {
		config, folder := spec.NodeConfig(slot, false), filepath.Join(dir, slot)
		err = errors.Join(err, clusterspec.Write(folder, clusterspec.NodeFile, config), clusterspec.Write(folder, clusterspec.SumFile, []byte(clusterspec.Sum(config))))
	}
	return err
}
