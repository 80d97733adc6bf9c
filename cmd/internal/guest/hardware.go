//go:build linux

package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/startcheck"
	"github.com/claviger/claviger/internal/vsock"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// configFile is the default path of the configuration.
const configFile = "/etc/claviger/guest.yaml"

// Config is a guest's configuration. It decides which cluster and policy the guest trusts with its data, so it must be part of the
// measured image. Paths are relative to its directory.
type Config struct {
	// Cluster is the path of the cluster file, which must be in the configuration's directory or below. The default is cluster.json.
	Cluster string `yaml:"cluster"`
	// Policy is the constraint that keys are bound to. With POLICY:<id>, every image that the approvers allow gets the keys. If it is
	// empty, the commands need --policy, or --require-policy=false, which binds keys to this exact image.
	Policy string `yaml:"policy"`
	// Data is a directory that survives a restart. The guest stores the addresses of the cluster's members there. It need not be
	// measured or secret.
	Data string `yaml:"data"`
	// Collateral says where an SEV-SNP guest gets its chip's certificate if the host provides none. Other guests do not need it.
	Collateral *platform.Collateral `yaml:"collateral"`
	// Vsock is for a Nitro Enclave. It maps each node's address to the vsock port that the parent instance forwards to that node.
	Vsock vsock.Ports `yaml:"vsock"`
}

// Hardware is the Source for real guests.
type Hardware struct {
	Sandbox
	Pinned string // a cluster ID that is compiled into the measured binary, or empty
	// Machine is zero in every released binary. Tests set it to a fake machine.
	Machine platform.Options
	// Parent is nil in every released binary. Tests set it to the parent instance of a fake enclave.
	Parent vsock.Dialer

	config string         // the path of the configuration
	cmd    *cobra.Command // for warnings
}

// Register implements Source.
func (h *Hardware) Register(cmd *cobra.Command) {
	h.cmd = cmd
	cmd.Flags().StringVar(&h.config, "config", configFile, "configuration `file`; if the default file is missing, cluster.json in its directory is used")
}

// Open implements Source.
func (h *Hardware) Open(context.Context) (*platform.Place, string, error) {
	if err := startcheck.Daemon(); err != nil {
		return nil, "", err
	}
	c, err := h.loadConfig()
	if err != nil {
		return nil, "", err
	}
	file, err := h.readClusterFile(&c)
	if err != nil {
		return nil, "", err
	}
	if c.Collateral != nil {
		if err := c.Collateral.Resolve(filepath.Dir(h.config)); err != nil {
			return nil, "", &cli.UsageError{Err: err}
		}
	}

	machine := h.Machine
	machine.Collateral = c.Collateral
	if h.cmd != nil { // the platform says why it waits, for example for AMD's rate limit
		machine.Log = slog.New(slog.NewTextHandler(h.cmd.ErrOrStderr(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	}
	place, err := h.openPlatform(machine)
	if errors.Is(err, platform.ErrConfig) {
		return nil, "", cli.Usagef("%s: %w", h.config, err)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%w; to try things on another machine, use 'claviger' with --sim", err)
	}
	if err := place.Join(file); err != nil { // checks that the cluster has this machine's root of trust
		return nil, "", &cli.UsageError{Err: err}
	}
	if err := c.Vsock.Route(place, h.Parent); err != nil {
		return nil, "", errors.Join(cli.Usagef("%s: vsock: %w", h.config, err), place.Close())
	}
	if c.Data != "" {
		place.Data = cli.Below(filepath.Dir(h.config), c.Data)
	}
	return place, c.Policy, nil
}

// loadConfig reads the configuration. The default file may be missing.
func (h *Hardware) loadConfig() (Config, error) {
	// In an enclave, ignore the default file. The host could add a guest.yaml to the folder with the cluster file.
	if h.Gramine && !h.cmd.Flags().Changed("config") {
		return Config{}, nil
	}
	c, _, err := config.Load[Config](h.config)
	defaultIsMissing := h.config == configFile && errors.Is(err, fs.ErrNotExist)
	if err != nil && !defaultIsMissing {
		return Config{}, &cli.UsageError{Err: err}
	}
	return c, nil
}

// readClusterFile reads the cluster file that a configuration names, and checks it against the pinned cluster ID.
func (h *Hardware) readClusterFile(c *Config) (*clusterfile.File, error) {
	pinned, err := h.pinnedClusterID()
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(h.config)
	name := cli.Below(dir, cmp.Or(c.Cluster, "cluster.json"))
	// A file within the configuration's directory is measured together with it. A file elsewhere may come from the host, which
	// could omit its minimums. Standard input comes from the command's caller.
	rel, err := filepath.Rel(dir, name)
	isElsewhere := err != nil || !filepath.IsLocal(rel)
	if isElsewhere && name != "/dev/stdin" {
		return nil, cli.Usagef("%s: cluster: %s is outside %s, so the host may have written it; put the cluster file there, in the measured image",
			h.config, name, dir)
	}
	file, err := clusterfile.ReadPinned(name, pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, h.missingClusterFileError(err)
	}
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	if err := file.CheckMinimums(); err != nil {
		return nil, cli.Usagef("%s: %w", name, err)
	}
	return file, nil
}

// missingClusterFileError says how to get a cluster file. Somebody who has named no configuration may have meant the simulator,
// which 'claviger' selects only if it gets --machine or --sim.
func (h *Hardware) missingClusterFileError(err error) error {
	advice := "get the cluster file from the cluster's operators, and put it there"
	if h.config == configFile {
		advice += "\nto use the simulator of 'claviger dev' instead, run 'claviger' with --machine NAME and --image NAME"
	}
	return cli.Usagef("%w: %s", err, advice)
}

// Resolve implements daemon.Config. It resolves the collateral's paths against dir. Only Hardware.Check uses it, because
// Hardware.Open resolves paths by itself.
func (c *Config) Resolve(dir string) error {
	if c.Collateral == nil {
		return nil
	}
	return daemon.At("collateral", c.Collateral.Resolve(dir))
}

// Check prints the problems that the commands would find in a configuration. It works on any machine, writes nothing, and makes no
// network requests.
func (h *Hardware) Check(s *cli.Streams, name string) error {
	defaultLog := func(*Config) daemon.Log { return daemon.Log{} }
	return daemon.Check(s, name, defaultLog, func(c *Config, f *daemon.Faults) {
		source := Hardware{Pinned: h.Pinned, config: name}
		p := platform.Place{Root: attest.IntelRoot()}
		if file, err := source.readClusterFile(c); err != nil {
			f.Add("cluster", err)
		} else {
			f.Add("cluster", p.Join(file))
		}
		f.Add("vsock", c.Vsock.Check())
		f.Add("policy", c.checkPolicy(p.Cluster))
		if c.Collateral != nil && c.Collateral.Dir != "" {
			f.Collateral(c.Collateral, p.Root, time.Now())
		}
	})
}

// checkPolicy parses the policy, and compares it with that of the cluster file, unless the file is nil.
func (c *Config) checkPolicy(file *clusterfile.File) error {
	configured := ""
	if c.Policy != "" {
		constraint, err := policy.ReadConstraint(c.Policy)
		if err != nil {
			return err
		}
		configured = constraint.String()
	}
	if file == nil {
		return nil
	}
	return file.CheckPolicy(configured, "'policy'")
}

// pinnedClusterID returns the cluster ID that the binary pins, or zero.
func (h *Hardware) pinnedClusterID() (api.ID, error) {
	if h.Pinned == "" {
		return api.ID{}, nil
	}
	id, err := api.ParseID(h.Pinned)
	if err != nil {
		return api.ID{}, cli.Usagef("this binary: %w", err)
	}
	return id, nil
}
