package clusterspec

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// similarName matches the lower-case names of a cluster.yaml that a person, an editor or a merge tool has renamed.
var similarName = lazyregexp.New(`^[.#_ ]*cluster.*\.ya?ml`)

// signsOfSpec are the patterns of files that show that a folder once had a cluster.yaml, because only commands that use a
// cluster.yaml write them, or have written them in an earlier release.
var signsOfSpec = []string{"*/" + SumFile, "settings-hashes.txt", "prometheus/client.pem", "pending/statement-*.json", SnapshotsDir + "/epoch-*-policy-*.zip"}

// CheckNotMisnamed examines a folder that has no cluster.yaml. It returns an error if another file there seems to be that
// file under a wrong name, or if cluster.yaml is a broken link.
func CheckNotMisnamed(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	want := filepath.Join(dir, File)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if e.Name() == File {
			return cli.Usagef("%s is a link to a missing file. Restore its target", want)
		}
		if !e.IsDir() && (similarName.MatchString(strings.ToLower(e.Name())) || listsNodes(path)) {
			return cli.Usagef("%s is missing, but there is %s.\nIf that file describes the cluster, rename it to %s. Otherwise move it out of the folder",
				want, path, File)
		}
	}
	return nil
}

// listsNodes reports whether a file has the keys that every cluster.yaml has.
func listsNodes(path string) bool {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	raw, err := durable.Read(path, config.MaxFile)
	if err != nil {
		return false
	}
	var keys struct{ Nodes, Access map[string]any }
	return decodeYAML(raw, &keys) == nil && keys.Nodes != nil && keys.Access != nil
}

// deriveFromNodeFiles derives a Spec for a folder of release 0.9 or earlier, which has only node.yaml files. It refuses a
// folder that has had a cluster.yaml, because the derived Spec would revoke management keys, and drop the image, hooks and
// time servers.
func deriveFromNodeFiles(dir, adminKey string) (*Spec, error) {
	if err := CheckNotMisnamed(dir); err != nil {
		return nil, err
	}
	for _, pattern := range signsOfSpec {
		if found, _ := fs.Glob(os.DirFS(dir), pattern); len(found) > 0 {
			return nil, cli.Usagef("%s is missing, although %s shows that the folder had one.\n"+
				"Restore it from version control or from another operator. Each snapshot, which is a ZIP file, has a copy too",
				filepath.Join(dir, File), filepath.Join(dir, found[0]))
		}
	}
	nodes, _, err := ReadNodes(dir, nil)
	if err != nil {
		return nil, err
	}
	if len(nodes) == 0 {
		return nil, cli.Usagef("%s has no %s. Specify the folder that 'claviger cluster init' has written", dir, File)
	}
	return Derive(nodes, adminKey)
}

// AnnounceGuess tells the operator if Load has derived the Spec of dir from its node.yaml files.
func AnnounceGuess(s *cli.Streams, dir string) {
	if _, err := os.Stat(filepath.Join(dir, File)); err != nil {
		s.Notice(dir + " has no " + File + ", so it is taken for a folder of release 0.9 or earlier. The nodes and their settings " +
			"come from the node.yaml files, with your key as the only management key, and without image, hooks or time servers")
	}
}
