package fnd

import (
	"cmp"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/platform"
)

// Config is the YAML file of a function host. Paths are relative to the file's directory. Every key is listed here; others
// are refused.
type Config struct {
	// Listen has the two addresses, each host:port, both plain HTTP: everything secret is sealed inside the bodies, and the
	// machine's host could read TLS outside the enclave as well.
	Listen struct {
		API   string `yaml:"api"`   // owners and callers
		Admin string `yaml:"admin"` // /healthz, /readyz, /metrics, /status
	} `yaml:"listen"`
	// Data is the directory of the projects' encrypted stores. Moving a project to another machine is moving its files.
	Data string `yaml:"data"`
	// Store is the URL of a PostgreSQL database, postgres://role@host:5432/database?sslmode=verify-full, that has the projects' stores
	// instead of Data. All hosts with the same Store and Runtime serve the same projects. The password stands in the URL, in the file that
	// passfile= names there, or in PGPASSWORD. Data has then only what makes this host faster. Without Store, the database counts that
	// 'claviger store move' has noted in Data.
	Store string `yaml:"store"`
	// Address is the URL at which the other hosts of the Store reach listen.api of this host, and no other: not that of a load balancer.
	// Default http:// and listen.api, if that names one address.
	Address string `yaml:"address"`
	// Cluster is the cluster file: which cluster to ask for keys, and where to start looking for it.
	Cluster string `yaml:"cluster"`
	// Runtime says what the keys of the projects are bound to: nothing is this very build, whose successor cannot open them, unless
	// operators have handed them to a policy;
	// POLICY:<id> is a policy whose approvers let builds in; S:<signer> PROD:<n> is every build that an SGX signer signs. Owners
	// and callers pin the text, so whoever writes another one here gets neither their data nor their calls.
	Runtime string `yaml:"runtime"`
	// Collateral says where the collateral for this machine comes from, to send along with the runtime's evidence. Not used
	// by simulated runtimes.
	Collateral platform.Collateral `yaml:"collateral"`
	// Engine is "compiler" (the default) or "interpreter", which needs no executable memory: the choice inside EGo.
	// A build with the tag aot runs JavaScript as translated code with both.
	Engine string `yaml:"engine"`
	// MaxCalls bounds the calls in flight; others are refused as busy. Default 64.
	MaxCalls int `yaml:"max_calls"`
	// Owners lists the Ed25519 public keys, 64 hex digits each, whose deployments are taken: 'claviger fn' keeps an owner's key
	// in owner.key and a refusal names its public half. Nobody may deploy when it is empty. The machine's host writes this
	// list, so it protects the machine from strangers and nothing else: what keeps projects apart is the enclave.
	Owners []string `yaml:"owners"`
	// OpenToAnyOwner takes deployments of anybody, up to the limits. Owners must be empty.
	OpenToAnyOwner bool `yaml:"open_to_any_owner"`
	// NoFreshnessUnsafe keeps projects without registers in the cluster: whoever has the files can put back an older state of
	// them, deployments included, and only callers who have seen a newer one notice. Each call that changes data is faster by a
	// question to the cluster.
	NoFreshnessUnsafe bool `yaml:"no_freshness_unsafe"`
	// Limits bound what all projects together may take.
	Limits Limits `yaml:"limits"`
	// Fetch says what functions may call from here.
	Fetch Fetch `yaml:"fetch"`
	// CORS lists the origins whose web pages may call functions here, such as https://app.example.org, http://localhost:* for
	// any port, or '*' for every page. None may when it is empty. It is about browsers alone: whoever calls from elsewhere
	// needs no leave, and calls are sealed either way.
	CORS []string `yaml:"cors"`
	// Log says how to log.
	Log daemon.Log `yaml:"log"`

	dir   string // of the file
	moved bool   // Store is from the note in Data
}

// RestrictingKeys implements daemon.Restricting.
func (*Config) RestrictingKeys() []string { return []string{"fetch.off", "limits.store_mib"} }

// Limits bound what projects take of the machine. Zero means the default. Running calls need memory beside memory_mib: two
// for each processor, call_memory_mib each.
type Limits struct {
	MemoryMiB   int `yaml:"memory_mib"`   // kept between calls: snapshots, open stores, idle instances; default 512
	SnapshotMiB int `yaml:"snapshot_mib"` // what one bundle may leave in memory once it is evaluated; default 24, or down to 8 where memory_mib is small
	ProjectMiB  int `yaml:"project_mib"`  // data of one project, which may be larger than memory; default 64
	DiskMiB     int `yaml:"disk_mib"`     // files of all projects; default 8192
	StoreMiB    int `yaml:"store_mib"`    // data of all projects of all hosts in the Store; default no other limit than the database's own
	Projects    int `yaml:"projects"`     // how many there may be, of all hosts together if they share a Store; default 256

	// The most that a project may ask for, for each of its calls. What it does not ask for is the default.
	CallMemoryMiB int `yaml:"call_memory_mib"` // default 64
	CallSeconds   int `yaml:"call_seconds"`    // default 5
	BundleMiB     int `yaml:"bundle_mib"`      // default 1
	ArgumentsMiB  int `yaml:"arguments_mib"`   // default 1
	ResultMiB     int `yaml:"result_mib"`      // default 1
}

// largest are the limits of calls.
func (l *Limits) largest() client.Limits {
	return client.Limits{
		Memory: int64(l.CallMemoryMiB) << 20, Time: time.Duration(l.CallSeconds) * time.Second,
		Bundle: int64(l.BundleMiB) << 20, Arguments: int64(l.ArgumentsMiB) << 20, Result: int64(l.ResultMiB) << 20,
		Snapshot: int64(l.SnapshotMiB) << 20,
	}
}

func (l *Limits) check() error {
	snapshot := min(24, max(8, (cmp.Or(l.MemoryMiB, 512)-min(cmp.Or(l.ProjectMiB, 64), 64)-1)/2)) // two beside a project
	for _, f := range []struct {
		key              string
		value            *int
		least, most, def int
	}{
		{"memory_mib", &l.MemoryMiB, 32, 1 << 20, 512},
		{"project_mib", &l.ProjectMiB, 1, 16 << 10, 64},
		{"disk_mib", &l.DiskMiB, 1, 1 << 24, 8192},
		{"store_mib", &l.StoreMiB, 0, 1 << 30, 0},
		{"projects", &l.Projects, 1, 1 << 20, 256},
		{"snapshot_mib", &l.SnapshotMiB, 1, 64, snapshot},
		{"call_memory_mib", &l.CallMemoryMiB, 64, 512, 64},
		{"call_seconds", &l.CallSeconds, 5, 300, 5},
		{"bundle_mib", &l.BundleMiB, 1, 3, 1},
		{"arguments_mib", &l.ArgumentsMiB, 1, 3, 1},
		{"result_mib", &l.ResultMiB, 1, 3, 1},
	} {
		if *f.value == 0 {
			*f.value = f.def
		}
		if *f.value < f.least || *f.value > f.most {
			return fmt.Errorf("%w: limits.%s %d: write %d to %d", daemon.ErrConfig, f.key, *f.value, f.least, f.most)
		}
	}
	if least := min(l.ProjectMiB, 64) + 2*l.SnapshotMiB + 1; l.MemoryMiB < least { // more of a project is on the disk
		return fmt.Errorf("%w: limits.memory_mib %d is too small for one project: write at least %d, or lower project_mib or snapshot_mib",
			daemon.ErrConfig, l.MemoryMiB, least)
	}
	return nil
}

// Access says whose deployments are taken: the listed owners', or anybody's. The zero Access is nobody's.
type Access struct {
	Owners []ed25519.PublicKey
	Anyone bool
}

func (c *Config) access() (Access, error) {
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

// Resolve implements daemon.Config.
func (c *Config) Resolve(dir string) error {
	if err := daemon.Address("listen.api", c.Listen.API); err != nil {
		return err
	}
	if err := daemon.Address("listen.admin", c.Listen.Admin); err != nil {
		return err
	}
	if c.MaxCalls < 0 || c.MaxCalls > 4096 {
		return daemon.At("max_calls", fmt.Errorf("%w: max_calls %d: write 1 to 4096", daemon.ErrConfig, c.MaxCalls))
	}
	if _, err := c.mode(); err != nil {
		return daemon.At("engine", err)
	}
	if _, err := c.access(); err != nil {
		return daemon.At("owners", err)
	}
	if _, err := runtimeOf(c.Runtime); err != nil {
		return daemon.At("runtime", err)
	}
	if _, err := c.Fetch.Permissions(); err != nil {
		return daemon.At("fetch", err)
	}
	if err := c.Limits.check(); err != nil {
		return daemon.At("limits", err)
	}
	if err := checkOrigins(c.CORS); err != nil {
		return daemon.At("cors", err)
	}
	for _, p := range []struct {
		key  string
		path *string
	}{{"data", &c.Data}, {"cluster", &c.Cluster}} {
		var err error
		if *p.path, err = daemon.Path(p.key, *p.path, dir); err != nil {
			return err
		}
	}
	if err := c.recall(); err != nil {
		return daemon.At("data", err)
	}
	c.dir, c.Store = dir, resolveStore(c.Store, dir)
	if _, err := c.shared(); err != nil {
		return err
	}
	return daemon.At("collateral", c.Collateral.Resolve(dir))
}

func (c *Config) mode() (engine.Mode, error) {
	switch c.Engine {
	case "", "compiler":
		return engine.Compiler, nil
	case "interpreter":
		return engine.Interpreter, nil
	}
	return 0, fmt.Errorf("%w: engine %q: write compiler or interpreter", daemon.ErrConfig, c.Engine)
}
