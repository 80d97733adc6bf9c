package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/kds/api"
)

const (
	// SimVariable is the environment variable that provides a default for --sim. That flag names a world file, which
	// defines a simulated world with its own root of trust.
	SimVariable = "CLAVIGER_SIM"
	// ClusterVariable is the environment variable that provides a default for --cluster. Only claviger reads it. Code in a
	// real guest or enclave must not, because the host controls its environment and could name a cluster of its own.
	ClusterVariable = "CLAVIGER_CLUSTER"
	// DevDirectory is where 'claviger dev' keeps its world unless told otherwise.
	DevDirectory = simworld.DevDirectory
	// DevOperator is the file with the operator key of 'claviger dev'. It is in the same directory as the world file.
	DevOperator = "dev-operator.key"

	clusterName = "cluster.json"
)

// Help texts for --cluster, and for --sim in commands that work only with the simulator.
const (
	ClusterHelp = "the cluster's folder, or the `file` that pins it; default $" + ClusterVariable + ", else " + clusterName + " next to the world file, in this folder or of 'claviger dev'"
	WorldHelp   = "world `file` of the simulator; default $" + SimVariable + ", else that of 'claviger dev'"
)

// ErrDevStopped means that a command has found the directory of 'claviger dev', but its cluster is not running.
var ErrDevStopped = errors.New("'claviger dev' is not running, or is still starting")

// WorldFile returns the world file that is named by a flag or the environment.
func WorldFile(s *cli.Streams, flag string) string {
	if flag != "" {
		return flag
	}
	return s.Getenv(SimVariable)
}

// FindWorld is like WorldFile, for commands that work only with the simulator. If no world is named, it returns that of
// 'claviger dev'.
func FindWorld(s *cli.Streams, flag string) (string, error) {
	if name := WorldFile(s, flag); name != "" {
		return name, nil
	}
	dir := simworld.FindDev()
	if dir == "" {
		return "", cli.Usagef("--sim is missing; start 'claviger dev' in this folder, or specify a world that 'claviger sim init' has made")
	}
	warnSimulated(s, dir)
	return filepath.Join(dir, simworld.WorldFile), nil
}

func warnSimulated(s *cli.Streams, dir string) {
	s.Notice("using the simulator in " + dir + ", which protects nothing")
}

// ClusterFile returns the name of the file that pins the cluster.
func (f *Flags) ClusterFile() string {
	name, _ := f.findCluster()
	return name
}

// IsDev reports whether the cluster was created by 'claviger dev', in whichever directory.
func (f *Flags) IsDev() bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(f.ClusterFile()), DevOperator))
	return err == nil && f.Simulated()
}

// Selected returns the folder or file that --cluster or ClusterVariable selects, or "" if neither does.
func (f *Flags) Selected() string { return cmp.Or(f.Cluster, f.fromVariable()) }

// fromVariable returns the value of ClusterVariable, or "" if the command line selects a cluster. The flag --cluster always
// selects one. The flag --sim selects one if there is a cluster file beside the world file.
func (f *Flags) fromVariable() string {
	if f.Cluster != "" {
		return ""
	}
	if f.Sim != "" {
		if _, err := os.Lstat(filepath.Join(filepath.Dir(f.Sim), clusterName)); err == nil {
			return ""
		}
	}
	return f.Streams.Getenv(ClusterVariable)
}

// findCluster returns the name of the cluster file. All commands search in this order: the result of Selected, the directory
// of the named world file, the working directory, and the directory of 'claviger dev'. devDir is set only if the search ends
// in the directory of 'claviger dev'.
func (f *Flags) findCluster() (name, devDir string) {
	if selected := f.Selected(); selected != "" {
		return clusterFileAt(selected), ""
	}
	if world := WorldFile(f.Streams, f.Sim); world != "" {
		return filepath.Join(filepath.Dir(world), clusterName), ""
	}
	if _, err := os.Lstat(clusterName); errors.Is(err, fs.ErrNotExist) { // a broken file or link does not fall back
		devDir = simworld.FindDev()
	}
	return filepath.Join(devDir, clusterName), devDir
}

// Pinned reads the cluster file. It does not use the network.
func (f *Flags) Pinned() (*clusterfile.File, error) {
	name, devDir := f.findCluster()
	file, err := clusterfile.Read(name)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && devDir != "":
		return nil, devStoppedError(devDir)
	case missing && f.fromVariable() != "":
		return nil, cli.Usagef("%s does not exist; set %s to the folder or file of a bootstrapped cluster, or unset it", name, ClusterVariable)
	case missing && f.Cluster != "":
		return nil, cli.Usagef("%s does not exist; specify the cluster file with --cluster", name)
	case missing && name != clusterName: // name lies beside a world file
		return nil, cli.Usagef(
			"%s does not exist; specify the cluster file with --cluster, or set %s. If this world has no cluster yet, start 'claviger dev' or a node with --genesis",
			name, ClusterVariable)
	case missing:
		return nil, cli.Usagef(
			"%s does not exist; specify the cluster file with --cluster, or set %s. For a simulated cluster, start 'claviger dev' in this folder, or specify its world with --sim or %s",
			name, ClusterVariable, SimVariable)
	case err != nil:
		return nil, err
	case devDir == "":
		if err := f.checkVariable(file); err != nil {
			return nil, err
		}
		return file, nil
	}

	// The file was found in the directory of 'claviger dev', which may have come with somebody else's repository.
	// Accept the file only if it describes that directory's simulated cluster.
	m, err := file.ManifestOf()
	if err != nil {
		return nil, err
	}
	if world, _ := DevWorld(f.Streams, m); world == nil {
		return nil, cli.Usagef("%s does not belong to the simulator in %s; specify the cluster with --cluster", name, devDir)
	}
	return file, nil
}

// checkVariable guards against a ClusterVariable that the user has forgotten. If the variable selects the cluster, but the
// working directory pins another one, it fails. If a flag overrides the variable with another cluster, it warns, because a
// suggested command may lack that flag.
func (f *Flags) checkVariable(selected *clusterfile.File) error {
	if f.fromVariable() != "" {
		if pinsAnotherCluster(clusterName, selected) {
			return cli.Usagef("%s and the %s in this folder name different clusters; choose one with --cluster", ClusterVariable, clusterName)
		}
		return nil
	}
	variable := f.Streams.Getenv(ClusterVariable)
	if variable != "" && !f.Streams.JSON && pinsAnotherCluster(clusterFileAt(variable), selected) {
		f.Streams.Notice(fmt.Sprintf("warning: %s names another cluster. Add --cluster %s to the commands that follow from this one",
			ClusterVariable, remedy.Path(f.ClusterFile())))
	}
	return nil
}

// pinsAnotherCluster reports whether path is a readable cluster file of a cluster other than the selected one.
func pinsAnotherCluster(path string, selected *clusterfile.File) bool {
	other, err := clusterfile.Read(path)
	return err == nil && other.ClusterID != selected.ClusterID
}

// PinnedOffline is like Pinned, for commands whose result depends only on the cluster file. If it takes the file from the
// working directory, it prints a notice, because that file may have arrived together with the data that is being verified.
func (f *Flags) PinnedOffline() (*clusterfile.File, error) {
	file, err := f.Pinned()
	_, devDir := f.findCluster()
	if err != nil || f.Named() || devDir != "" {
		return file, err
	}
	m, err := file.ManifestOf()
	if err != nil {
		return nil, err
	}
	notice := fmt.Sprintf("using %s in this folder, which pins cluster %.16s", clusterName, file.ClusterID)
	if m.Root.Simulated {
		notice += "; it is SIMULATED, and protects nothing"
	}
	f.Streams.Notice(notice)
	return file, nil
}

// Named reports whether a flag or the environment names the cluster. If neither does, the working directory decides.
func (f *Flags) Named() bool { return f.Selected() != "" || WorldFile(f.Streams, f.Sim) != "" }

// Simulated reports whether a simulator is named, or the cluster file is that of 'claviger dev'.
func (f *Flags) Simulated() bool {
	_, devDir := f.findCluster()
	return devDir != "" || WorldFile(f.Streams, f.Sim) != ""
}

// DevWorld opens the world of 'claviger dev', if the manifest names exactly that world as its simulated root of trust. It
// returns nil for every other manifest, so a real cluster never gets a simulated root.
func DevWorld(s *cli.Streams, m *api.Manifest) (world *sim.World, dir string) {
	dir = simworld.FindDev()
	if dir == "" || !m.Root.Simulated {
		return nil, ""
	}
	world, err := sim.OpenWorld(filepath.Join(dir, simworld.WorldFile))
	if err != nil || world.Root().ID() != m.Root.ID {
		return nil, ""
	}
	warnSimulated(s, dir)
	return world, dir
}

// useDevWorld sets the target's world to that of 'claviger dev'. It is called for a simulated cluster when the user has
// named no world, and requires that the cluster runs on this machine.
func (f *Flags) useDevWorld(t *Target, m *api.Manifest) error {
	world, dir := DevWorld(f.Streams, m)
	if world == nil {
		return cli.Usagef("%s belongs to a SIMULATED cluster, which protects nothing; if you mean it, name its world file with --sim or %s",
			f.ClusterFile(), SimVariable)
	}
	for _, e := range t.File.Endpoints {
		if host, _, _ := net.SplitHostPort(e); !isLocalHost(host) {
			return cli.Usagef("the SIMULATED cluster of %s has a node on another machine, %q; if you mean it, name its world file with --sim or %s",
				f.ClusterFile(), e, SimVariable)
		}
	}
	t.World = world
	t.Root = world.Root()
	t.implicitWorld = true
	if !Listens(t.File.Endpoints) {
		return devStoppedError(dir)
	}
	return nil
}

func devStoppedError(dir string) error {
	where := "this folder"
	if above := filepath.Dir(dir); above != "." {
		where = "the folder " + above
	}
	return fmt.Errorf("%w; start it in %s, or specify another cluster with --cluster", ErrDevStopped, where)
}

// Listens reports whether one of the addresses accepts a TCP connection.
func Listens(endpoints []string) bool {
	dialer := tcp.Dialer{Timeout: 5 * time.Second}
	for _, e := range endpoints {
		if conn, err := dialer.DialContext(context.Background(), "tcp", e); err == nil {
			return conn.Close() == nil
		}
	}
	return false
}

// MaySend returns an error if a message to the URL would leave this machine, encrypted to a key of a simulator that was
// selected only by default. In that case, the user has probably forgotten --cluster.
func (t *Target) MaySend(to string) error {
	u, err := url.Parse(to)
	if !t.implicitWorld || err != nil || isLocalHost(u.Hostname()) {
		return nil
	}
	return cli.Usagef(
		"%s is on another machine, and the cluster is a simulated one; specify a real cluster's file with --cluster, or the simulator with --sim", u.Host)
}

// MayJudge returns an error if evidence from a file would be verified against a simulator that was selected only by
// default. The simulator's world may have arrived together with the evidence.
func (t *Target) MayJudge() error {
	if t.implicitWorld {
		return cli.Usagef(
			"the simulator is not used by default for evidence from a file; specify a cluster with --cluster, or the simulator with --sim or %s", SimVariable)
	}
	return nil
}

// isLocalHost reports whether a host is this machine.
func isLocalHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || (err == nil && (ip.IsLoopback() || ip.IsUnspecified()))
}
