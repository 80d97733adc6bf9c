package kdsd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore/archive/file"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// Recovery lists the sources that a node reads with --recover or --rehearse. The host controls this section, and thus
// what the enclave reads and shows to the operators. The operators still decide what they sign.
type Recovery struct {
	// Survivors lists the peer addresses (host:port, at most 16) of old nodes whose processes are still running.
	// Survivors are preferred to archives. The survivor that the operators choose as the source stops permanently and
	// hands over the root secrets, so no shares are needed, unless Wrapped names files. List the archives of the other
	// nodes too: they are decrypted with those root secrets, so that a newer one is not overlooked.
	Survivors []string `yaml:"survivors"`
	// Archives lists directories of old nodes. Each is either one archive, named after its server id, or a data
	// directory, of which all archives are read. List all that exist. Without Survivors, at least one is required. The
	// recovering node's own current archive is never among them.
	Archives []string `yaml:"archives"`
	// Wrapped lists files with the wrapped root secrets. Files beside the archives are found automatically, if the
	// platform can list directories.
	Wrapped []string `yaml:"wrapped"`
	// Receipts lists files with receipts of key releases that clients have kept, or directories of such *.json files. The
	// new epoch does not begin at a point earlier than any of these receipts.
	Receipts []string `yaml:"receipts"`
	// Finals lists files with the final checkpoints of a planned stop, or directories of final-*.json files. Files beside
	// the archives are found automatically.
	Finals []string `yaml:"finals"`
	// MinNodePolicy is the lowest version of the node policy to accept.
	MinNodePolicy uint64 `yaml:"min_node_policy"`
}

// resolve makes all paths absolute.
func (r *Recovery) resolve(dir string) {
	for _, list := range []*[]string{&r.Archives, &r.Wrapped, &r.Receipts, &r.Finals} {
		for i := range *list {
			(*list)[i] = cli.Below(dir, (*list)[i])
		}
	}
}

// archiveDirs expands r.Archives into the directories of the individual archives.
func (r *Recovery) archiveDirs() ([]string, error) {
	var all []string
	for _, dir := range r.Archives {
		if _, _, ok := remote.Split(dir); ok { // dir is itself one archive
			all = append(all, dir)
			continue
		}
		data := remote.Directory{Root: dir}
		below, err := data.List()
		if err != nil {
			return nil, fmt.Errorf("%w: recovery.archives: %w; where directories cannot be listed, name each archive by itself", daemon.ErrConfig, err)
		}
		if len(below) == 0 {
			return nil, fmt.Errorf("%w: recovery.archives: there is no archive in %s, which is not named after a server id itself", daemon.ErrConfig, dir)
		}
		for _, name := range below {
			all = append(all, data.Dir(name))
		}
	}
	if len(all) > node.MaxArchives {
		return nil, fmt.Errorf("%w: recovery.archives: %d archives, and the limit is %d; name only the newest of each slot, as data/<server id>",
			daemon.ErrConfig, len(all), node.MaxArchives)
	}
	return all, nil
}

// findFilesBesideArchives finds wrapped roots and final checkpoints in the data directories of archives.
func findFilesBesideArchives(dirs []string) (wrapped, finals []string) {
	for _, dir := range dirs {
		data, archive, ok := remote.Split(dir)
		if !ok {
			continue
		}
		entries, _ := os.ReadDir(data) // if listing fails, Recovery.Wrapped must name the files
		for _, e := range entries {
			name := filepath.Join(data, e.Name())
			if ok, _ := filepath.Match(node.WrappedPattern, e.Name()); ok && !slices.Contains(wrapped, name) {
				wrapped = append(wrapped, name)
			}
		}
		if name := filepath.Join(data, node.FinalFile(api.ID(archive.Server))); exists(name) {
			finals = append(finals, name)
		}
	}
	return wrapped, finals
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// prepareRecovery calls planRecovery, and sets up the files through which the operators supply approvals and shares.
func (c *Config) prepareRecovery(p Platform, mode Mode, log *slog.Logger) (*node.Recovery, api.ID, error) {
	r, id, err := c.planRecovery(p, mode)
	if err != nil {
		return nil, api.ID{}, err
	}
	files, err := node.NewRecoveryFiles(filepath.Join(c.Data, "recovery"), recoveryWaitLogger(log, p.onAwaitFile))
	if err != nil {
		return nil, api.ID{}, err
	}
	r.Approve = files.Approve
	if mode == Rehearse || c.Recovery.needsShares() {
		r.Shares = files.Shares
	}
	return r, id, nil
}

// planRecovery describes the recovery or rehearsal, and returns it with the id from the cluster file. It writes nothing.
func (c *Config) planRecovery(p Platform, mode Mode) (*node.Recovery, api.ID, error) {
	if c.Recovery == nil {
		return nil, api.ID{}, cli.Usagef("--recover and --rehearse need a recovery section in the configuration")
	}
	cluster, err := clusterfile.ReadPinned(c.Cluster, p.Pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, api.ID{}, cli.Usagef("%s does not exist; copy the cluster file of the cluster to recover here", c.Cluster)
	}
	if err != nil {
		return nil, api.ID{}, err
	}
	dirs, err := c.Recovery.archiveDirs()
	if err != nil {
		return nil, api.ID{}, &cli.UsageError{Err: err}
	}
	noSources := len(dirs) == 0 && len(c.Recovery.Survivors) == 0
	if mode == Recover && noSources {
		return nil, api.ID{}, cli.Usagef("recovery.archives is empty; list the data directories of all old nodes, or live ones in recovery.survivors")
	}
	if n := len(c.Recovery.Survivors); mode == Recover && n > node.MaxSurvivors {
		return nil, api.ID{}, cli.Usagef("recovery.survivors has %d addresses, at most %d", n, node.MaxSurvivors)
	}
	for _, addr := range c.Recovery.Survivors {
		if err := checkNodeAddress("recovery.survivors", addr); err != nil {
			return nil, api.ID{}, &cli.UsageError{Err: err}
		}
	}

	r := &node.Recovery{
		Manifest:      cluster.Manifest,
		IdentityKey:   cluster.IdentityKey,
		Survivors:     c.Recovery.Survivors,
		Archives:      dirs,
		Receipts:      c.Recovery.Receipts,
		MinNodePolicy: c.Recovery.MinNodePolicy,
	}
	wrapped, finals := findFilesBesideArchives(dirs)
	r.Finals = sortedUnique(append(finals, c.Recovery.Finals...))
	needsShares := mode == Rehearse || c.Recovery.needsShares()
	if needsShares {
		r.Wrapped = append(wrapped, c.Recovery.Wrapped...)
	}
	if needsShares && len(r.Wrapped) == 0 {
		return nil, api.ID{}, cli.Usagef(
			"there are no wrapped roots beside the archives (%s): name files in recovery.wrapped. A cluster without a recovery key has none, and can be recovered only from a running node in recovery.survivors",
			node.WrappedPattern)
	}
	r.Records = c.recordsReader(p)
	if r.Records == nil {
		return nil, api.ID{}, cli.Usagef("archives of the kind %q cannot be read by this binary", c.Archive)
	}
	if mode == Rehearse { // a rehearsal reads only the wrapped roots
		r.Rehearse = true
		r.Archives = nil
		r.Survivors = nil
	}
	return r, cluster.ClusterID, nil
}

// needsShares reports whether the recovery asks the operators for their shares. A survivor has the root secrets, so with a
// survivor the shares are optional. Operators opt in by setting Wrapped, to inspect the archives before the survivor stops.
func (r *Recovery) needsShares() bool { return len(r.Survivors) == 0 || len(r.Wrapped) > 0 }

// recordsReader returns the reader for the configured kind of archive, or nil if the binary has none. A remote archive
// is read from archive_server, by the server id and attempt in its directory name. The directories in recovery.archives
// then need not exist on this machine.
func (c *Config) recordsReader(p Platform) node.Records {
	switch c.Archive {
	case archiveFile:
		return file.Records
	case archiveRemote:
		return func(dir string) iter.Seq2[[]byte, error] {
			_, name, _ := remote.Split(dir) // a malformed dir gives the zero name, which is refused
			return remote.Records(context.Background(), c.ArchiveServer, name, remote.Options{})
		}
	}
	return p.Records[c.Archive]
}

func sortedUnique(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}

// recoveryWaitLogger returns a callback that logs which file the recovery is waiting for, and why it refused the last
// one. The callback also passes both to onAwaitFile, unless that is nil.
func recoveryWaitLogger(log *slog.Logger, onAwaitFile func(string, error)) func(path, next string, refused error) {
	return func(path, next string, refused error) {
		if onAwaitFile != nil {
			onAwaitFile(next, refused)
		}
		if refused != nil {
			log.Error("the operators' input does not suffice", "reason", refused)
		}
		command := "claviger cluster recover return"
		if next == node.RecoveryApprovalsFile {
			command = "claviger cluster recover inspect, then approve"
		}
		log.Info("the recovery waits for the operators: "+command, "read", path, "await", filepath.Join(filepath.Dir(path), next))
	}
}
