package fnd

import (
	"cmp"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

// Config is the YAML file of a function host. Paths are relative to the file's directory. Unknown keys are refused.
type Config struct {
	// Listen has the two addresses, each as host:port. Both serve plain HTTP, because all secrets are encrypted inside the bodies,
	// and the untrusted host could read TLS that terminates outside the enclave anyway.
	Listen struct {
		API   string `yaml:"api"`   // owners and callers
		Admin string `yaml:"admin"` // /healthz, /readyz, /metrics, /status
	} `yaml:"listen"`
	// Data is the directory of the projects' encrypted stores. To move a project to another machine, move its files.
	Data string `yaml:"data"`
	// Store is the URL of a PostgreSQL database that holds the projects' stores instead of Data, such as
	// postgres://role@host:5432/database?sslmode=verify-full. All hosts with the same Store and Runtime serve the same projects.
	// The password is in the URL, in the file that its parameter passfile names, or in PGPASSWORD. Files that the URL
	// names must be beside the configuration. Data then holds only this
	// host's caches. If Store is empty, the host uses the database that 'claviger store move' has recorded in Data, if any.
	Store string `yaml:"store"`
	// Address is the URL at which the other hosts of the Store reach listen.api of this host. It must lead to this host only, and
	// not to a load balancer. The default is http:// followed by listen.api, unless that is a wildcard address.
	Address string `yaml:"address"`
	// Cluster is the path of the cluster file, which says which cluster to ask for keys, and at which addresses to try it first.
	Cluster string `yaml:"cluster"`
	// Runtime is the constraint that the projects' keys are bound to:
	//
	//   - If it is empty, they are bound to exactly this build. A later build cannot open the projects, unless operators have
	//     handed them over to a policy. So on real hardware, such a host starts only if its build has projects already.
	//   - POLICY:<id> binds them to a policy, whose approvers decide which builds are allowed.
	//   - S:<signer> PROD:<n> binds them to every build that an SGX signer signs.
	//
	// Owners and callers pin this text, so a host that changes it gets neither their data nor their calls.
	Runtime string `yaml:"runtime"`
	// Collateral says where the collateral for this machine comes from, which is sent with the runtime's evidence. Simulated
	// runtimes do not use it.
	Collateral platform.Collateral `yaml:"collateral"`
	// Engine is "compiler" (the default) or "interpreter". The interpreter needs no executable memory, so choose it inside EGo.
	// With either value, a build with the tag aot runs JavaScript in an engine that was translated ahead of time.
	Engine string `yaml:"engine"`
	// MaxCalls bounds the calls in flight; others are refused as busy. Default 64.
	MaxCalls int `yaml:"max_calls"`
	// Owners lists the Ed25519 public keys whose deployments are accepted, as 64 hex digits each. 'claviger fn' keeps an owner's
	// key in owner.key, and a refused deployment prints its public key. Nobody may deploy if the list is empty. The untrusted
	// host writes this list, so it only protects the machine from unauthorized use. It is the enclave that isolates projects.
	Owners []string `yaml:"owners"`
	// OpenToAnyOwner accepts deployments from anybody, up to the limits. Owners must be empty.
	OpenToAnyOwner bool `yaml:"open_to_any_owner"`
	// NoFreshnessUnsafe must be false. The untrusted host writes this file, so no setting may turn rollback protection off.
	NoFreshnessUnsafe bool `yaml:"no_freshness_unsafe"`
	// Limits bound the resources that all projects together may use.
	Limits Limits `yaml:"limits"`
	// Fetch says which servers functions may call from this machine.
	Fetch Fetch `yaml:"fetch"`
	// CORS lists the origins whose web pages may call functions here, such as https://app.example.org, http://localhost:* for
	// any port, or '*' for every page. If it is empty, no page may. It only affects browsers: other clients need no permission,
	// and calls are encrypted either way.
	CORS []string `yaml:"cors"`
	// Log says how to log.
	Log daemon.Log `yaml:"log"`

	dir           string // the directory of the configuration file
	storeFromNote bool   // Store comes from the file that 'claviger store move' has written into Data
}

// RestrictingKeys implements daemon.Restricting. It names the settings for which an empty value causes a warning.
func (*Config) RestrictingKeys() []string { return []string{"fetch.off", "limits.store_mib"} }

// Limits bound the resources that projects use on the machine. Zero means the default. Running calls need memory in addition
// to memory_mib: there are up to two for each processor, and each can use call_memory_mib.
type Limits struct {
	MemoryMiB   int `yaml:"memory_mib"`   // kept between calls: snapshots, open stores, idle instances; default 512
	SnapshotMiB int `yaml:"snapshot_mib"` // what one evaluated bundle may leave in memory; default 24, or down to 8 if memory_mib is small
	ProjectMiB  int `yaml:"project_mib"`  // data of one project, which may be larger than memory; default 64
	DiskMiB     int `yaml:"disk_mib"`     // files of all projects; default 8192
	StoreMiB    int `yaml:"store_mib"`    // data of all projects in the Store; by default only the database's capacity limits it
	Projects    int `yaml:"projects"`     // number of projects, across all hosts that share a Store; default 256

	// The highest limits that a project may request for each of its calls. A project that requests none gets the defaults.
	CallMemoryMiB int `yaml:"call_memory_mib"` // default 64
	CallSeconds   int `yaml:"call_seconds"`    // default 5
	BundleMiB     int `yaml:"bundle_mib"`      // default 1
	ArgumentsMiB  int `yaml:"arguments_mib"`   // default 1
	ResultMiB     int `yaml:"result_mib"`      // default 1
}

// callLimits returns the highest limits that a project may request.
func (l *Limits) callLimits() client.Limits {
	return client.Limits{
		Memory:    int64(l.CallMemoryMiB) << 20,
		Time:      time.Duration(l.CallSeconds) * time.Second,
		Bundle:    int64(l.BundleMiB) << 20,
		Arguments: int64(l.ArgumentsMiB) << 20,
		Result:    int64(l.ResultMiB) << 20,
		Snapshot:  int64(l.SnapshotMiB) << 20,
	}
}

const (
	defaultMemoryMiB  = 512
	defaultProjectMiB = 64
	// maxResidentMiB is how much of one project's data is kept in memory. The rest is only on disk.
	maxResidentMiB = 64
)

// defaultSnapshotMiB returns a size between 8 and 24. If possible, the memory then holds one project's resident data and two
// snapshots, with 1 MiB to spare, as applyDefaultsAndCheck requires.
func (l *Limits) defaultSnapshotMiB() int {
	memory := cmp.Or(l.MemoryMiB, defaultMemoryMiB)
	resident := min(cmp.Or(l.ProjectMiB, defaultProjectMiB), maxResidentMiB)
	fitting := (memory - resident - 1) / 2
	return min(24, max(8, fitting))
}

// applyDefaultsAndCheck replaces zero values with their defaults, and checks that all limits are in range.
func (l *Limits) applyDefaultsAndCheck() error {
	for _, f := range []struct {
		key           string
		value         *int
		min, max, def int
	}{
		{"memory_mib", &l.MemoryMiB, 32, 1 << 20, defaultMemoryMiB},
		{"project_mib", &l.ProjectMiB, 1, 16 << 10, defaultProjectMiB},
		{"disk_mib", &l.DiskMiB, 1, 1 << 24, 8192},
		{"store_mib", &l.StoreMiB, 0, 1 << 30, 0},
		{"projects", &l.Projects, 1, 1 << 20, 256},
		{"snapshot_mib", &l.SnapshotMiB, 1, 64, l.defaultSnapshotMiB()},
		{"call_memory_mib", &l.CallMemoryMiB, 64, 512, 64},
		{"call_seconds", &l.CallSeconds, 5, 300, 5},
		{"bundle_mib", &l.BundleMiB, 1, 3, 1},
		{"arguments_mib", &l.ArgumentsMiB, 1, 3, 1},
		{"result_mib", &l.ResultMiB, 1, 3, 1},
	} {
		if *f.value == 0 {
			*f.value = f.def
		}
		if *f.value < f.min || *f.value > f.max {
			return fmt.Errorf("%w: limits.%s %d: write %d to %d", daemon.ErrConfig, f.key, *f.value, f.min, f.max)
		}
	}
	// The memory must hold one project's resident data and two snapshots, with 1 MiB to spare.
	needed := min(l.ProjectMiB, maxResidentMiB) + 2*l.SnapshotMiB + 1
	if l.MemoryMiB < needed {
		return fmt.Errorf("%w: limits.memory_mib %d is too small for one project: write at least %d, or lower project_mib or snapshot_mib",
			daemon.ErrConfig, l.MemoryMiB, needed)
	}
	return nil
}

// Access says who may deploy: the listed owners, or anybody. The zero Access allows nobody.
type Access struct {
	Owners []ed25519.PublicKey
	Anyone bool
}

func (c *Config) parseAccess() (Access, error) {
	if c.OpenToAnyOwner && len(c.Owners) > 0 {
		return Access{}, fmt.Errorf("%w: owners and open_to_any_owner are mutually exclusive", daemon.ErrConfig)
	}
	a := Access{Anyone: c.OpenToAnyOwner}
	for _, text := range c.Owners {
		key, err := hex.DecodeString(text)
		if err != nil || len(key) != ed25519.PublicKeySize {
			return Access{}, fmt.Errorf("%w: owners: %q is not the 64 hex digits of an Ed25519 public key", daemon.ErrConfig, text)
		}
		a.Owners = append(a.Owners, key)
	}
	return a, nil
}

// HashConfig returns the hash of the settings in a function host's configuration.
func HashConfig(raw []byte) (api.ID, error) {
	parsed, err := config.Parse[SetupConfig](raw)
	if err != nil {
		return api.ID{}, err
	}
	return manage.HashSettings(parsed.Config), nil
}

// CheckValues validates the settings that do not depend on the machine's files, and fills in the default limits.
func (c *Config) CheckValues() error {
	if err := daemon.Address("listen.api", c.Listen.API); err != nil {
		return err
	}
	if err := daemon.Address("listen.admin", c.Listen.Admin); err != nil {
		return err
	}
	if c.NoFreshnessUnsafe {
		return daemon.At("no_freshness_unsafe", fmt.Errorf(
			"%w: no_freshness_unsafe is no longer supported, because the host could reset any project with it: delete the line, and existing projects get rollback registers",
			daemon.ErrConfig))
	}
	if c.MaxCalls < 0 || c.MaxCalls > 4096 {
		return daemon.At("max_calls", fmt.Errorf("%w: max_calls %d: write 1 to 4096", daemon.ErrConfig, c.MaxCalls))
	}
	if _, err := c.engineMode(); err != nil {
		return daemon.At("engine", err)
	}
	if _, err := c.parseAccess(); err != nil {
		return daemon.At("owners", err)
	}
	if _, err := parseRuntimeConstraint(c.Runtime); err != nil {
		return daemon.At("runtime", err)
	}
	if _, err := c.Fetch.Permissions(); err != nil {
		return daemon.At("fetch", err)
	}
	if err := c.Limits.applyDefaultsAndCheck(); err != nil {
		return daemon.At("limits", err)
	}
	if err := checkOrigins(c.CORS); err != nil {
		return daemon.At("cors", err)
	}
	return nil
}

// Resolve implements daemon.Config.
func (c *Config) Resolve(dir string) error {
	if err := c.CheckValues(); err != nil {
		return err
	}

	var err error
	c.Data, err = daemon.DataPath(c.Data, dir)
	if err != nil {
		return err
	}
	c.Cluster, err = daemon.Path("cluster", c.Cluster, dir)
	if err != nil {
		return err
	}
	if err := c.loadStoreNote(); err != nil {
		return daemon.At("data", err)
	}
	c.dir = dir
	if _, err := c.sharedStore(); err != nil {
		return err
	}
	return daemon.At("collateral", c.Collateral.Resolve(dir))
}

func (c *Config) engineMode() (engine.Mode, error) {
	switch c.Engine {
	case "", "compiler":
		return engine.Compiler, nil
	case "interpreter":
		return engine.Interpreter, nil
	}
	return 0, fmt.Errorf("%w: engine %q: write compiler or interpreter", daemon.ErrConfig, c.Engine)
}
