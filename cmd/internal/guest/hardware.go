//go:build linux

package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"runtime"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/cpu"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/vsock"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// configFile is where the configuration is if no flag names another one.
const configFile = "/etc/claviger/guest.yaml"

// Config is a guest's configuration. It decides whom the guest trusts with its data, so it has to be in the measured image. Paths are
// relative to its directory.
type Config struct {
	// Cluster is the cluster file; default cluster.json.
	Cluster string `yaml:"cluster"`
	// ClusterID pins the cluster. It is needed where the cluster file is not in the measured image, such as on a disk of the host.
	ClusterID string `yaml:"cluster_id"`
	// Policy is what keys are bound to: POLICY:<id> for every image that people let in. Empty: exactly this image.
	Policy string `yaml:"policy"`
	// Data is a directory that outlives a restart. The guest remembers the members' addresses there. It need not be measured or secret.
	Data string `yaml:"data"`
	// Collateral is where an SEV-SNP guest gets the certificate of its chip, if its host gives none. Others need no such section.
	Collateral *platform.Collateral `yaml:"collateral"`
	// Vsock is for a Nitro Enclave. It has the address of each node, with the vsock port that the parent instance forwards to it.
	Vsock vsock.Ports `yaml:"vsock"`
}

// RestrictingKeys implements daemon.Restricting.
func (*Config) RestrictingKeys() []string { return []string{"cluster_id"} }

// Hardware is the source of a binary for real guests.
type Hardware struct {
	Sandbox
	Pinned string // a cluster id in the measured binary, or empty
	// Machine is zero in every released binary. Tests put a fake machine there.
	Machine platform.Options
	// Parent is nil in every released binary. Tests put the parent of a fake enclave there.
	Parent vsock.Dialer

	config string
	cmd    *cobra.Command // for warnings
}

// Register implements Source.
func (h *Hardware) Register(cmd *cobra.Command) {
	h.cmd = cmd
	cmd.Flags().StringVar(&h.config, "config", configFile, "configuration `file`; if the default file is missing, cluster.json in its directory is used")
}

// Open implements Source.
func (h *Hardware) Open(context.Context) (*platform.Place, string, error) {
	// The host chooses the CPU model. Without any one of these features, Go falls back to lookup tables for AES or GCM.
	if x := &cpu.X86; runtime.GOARCH == "amd64" && !(x.HasAES && x.HasPCLMULQDQ && x.HasSSE41 && x.HasSSSE3) {
		return nil, "", errors.New("the processor has no AES instructions, so keys could leak to the host through its caches: choose a CPU model with AES-NI, PCLMULQDQ, SSSE3 and SSE4.1")
	}
	var c Config
	var err error
	if !h.selected() || h.cmd.Flags().Changed("config") { // the host could add a guest.yaml to the volume that has the cluster file
		c, _, err = config.Load[Config](h.config)
	}
	if err != nil && (h.config != configFile || !errors.Is(err, fs.ErrNotExist)) {
		return nil, "", &cli.UsageError{Err: err}
	}
	file, err := h.cluster(&c)
	if err != nil {
		return nil, "", err
	}
	if h.cmd != nil && h.forgotID() {
		h.cmd.PrintErrf("warning: %s: cluster_id: %v\n", h.config, daemon.ErrEmptyValue)
	}
	if c.Collateral != nil {
		if err := c.Collateral.Resolve(filepath.Dir(h.config)); err != nil {
			return nil, "", &cli.UsageError{Err: err}
		}
	}
	machine := h.Machine
	machine.Collateral = c.Collateral
	place, err := h.openPlatform(machine)
	if errors.Is(err, platform.ErrConfig) {
		return nil, "", cli.Usagef("%s: %w", h.config, err)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%w; to try things on another machine, use 'claviger' with --sim", err)
	}
	if err := place.Join(file); err != nil {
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

// forgotID reports whether the configuration has cluster_id without a value.
func (h *Hardware) forgotID() bool { return len(config.Empty(h.config, "cluster_id")) > 0 }

// cluster reads the cluster file of a configuration.
func (h *Hardware) cluster(c *Config) (*clusterfile.File, error) {
	pinned, err := h.pinned(c.ClusterID)
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(h.config)
	name := cli.Below(dir, cmp.Or(c.Cluster, "cluster.json"))
	// A file beside the configuration is measured with it. A file elsewhere may be the host's.
	if rel, err := filepath.Rel(dir, name); pinned.IsZero() && (err != nil || !filepath.IsLocal(rel)) && h.forgotID() {
		return nil, cli.Usagef("%s: cluster_id is empty, so %s chooses the cluster: write the id, or leave the key out if that file is in the measured image", h.config, name)
	}
	file, err := clusterfile.ReadPinned(name, pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%w: get the cluster file from the cluster's operators, and put it there", err)
	}
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	return file, nil
}

// Resolve implements daemon.Config. Open resolves by itself: it does with less.
func (c *Config) Resolve(dir string) error {
	if c.Collateral == nil {
		return nil
	}
	return daemon.At("collateral", c.Collateral.Resolve(dir))
}

// Check prints what the commands would find wrong with a configuration, wherever it runs. It writes nothing and asks nobody.
func (h *Hardware) Check(s *cli.Streams, name string) error {
	return daemon.Check(s, name, func(*Config) daemon.Log { return daemon.Log{} }, func(c *Config, f *daemon.Faults) {
		at := Hardware{Pinned: h.Pinned, config: name}
		p := platform.Place{Root: attest.IntelRoot()}
		file, err := at.cluster(c)
		if err == nil {
			err = p.Join(file)
		}
		f.Add("cluster", err)
		f.Add("vsock", c.Vsock.Check())
		if c.Policy != "" {
			_, err := policy.ReadConstraint(c.Policy)
			f.Add("policy", err)
		}
		if c.Collateral != nil && c.Collateral.Dir != "" {
			f.Collateral(c.Collateral, p.Root, time.Now())
		}
	})
}

// pinned returns the cluster id that the binary or the configuration pins, or zero.
func (h *Hardware) pinned(configured string) (id api.ID, err error) {
	for where, text := range map[string]string{"this binary": h.Pinned, h.config + ": cluster_id": configured} {
		if text == "" {
			continue
		}
		one, err := api.ParseID(text)
		if err != nil {
			return id, cli.Usagef("%s: %w", where, err)
		}
		if !id.IsZero() && id != one {
			return id, cli.Usagef("%s: %w", h.config, clusterfile.ErrPinned)
		}
		id = one
	}
	return id, nil
}
