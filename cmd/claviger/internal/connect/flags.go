// Package connect has the flags that name a cluster or a simulated enclave, and opens clients with them.
package connect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Flags say which cluster to talk to, and under which root of trust.
type Flags struct {
	Streams   *cli.Streams
	Cluster   string
	Sim       string
	endpoints []string
	Timeout   time.Duration
	MinEpoch  uint64
}

func (f *Flags) Register(s *cli.Streams, flags *pflag.FlagSet) {
	f.Streams = s
	flags.StringVar(&f.Cluster, "cluster", "", ClusterHelp)
	flags.StringVar(&f.Sim, "sim", "", WorldHelp+" for its own cluster; other nodes must run on real hardware")
	flags.StringSliceVar(&f.endpoints, "endpoint", nil, "API `address` to use instead of those in the cluster file; may be repeated")
	flags.Uint64Var(&f.MinEpoch, "min-epoch", 0, "lowest `epoch` of the cluster to accept: the highest that you have seen")
	flags.DurationVar(&f.Timeout, "timeout", 30*time.Second, "give up after this long")
}

// RegisterOffline is Register for commands that only read the cluster file: see Pinned.
func (f *Flags) RegisterOffline(s *cli.Streams, flags *pflag.FlagSet) {
	f.Streams = s
	flags.StringVar(&f.Cluster, "cluster", "", ClusterHelp)
	flags.StringVar(&f.Sim, "sim", "", "world `file` of the simulator, beside which the cluster file is; default $"+SimVariable)
}

// Target is a cluster as the command line named it.
type Target struct {
	File  *clusterfile.File
	World *sim.World // nil: real hardware
	Root  attest.Root
	epoch uint64 // the lowest to accept

	unnamed bool // World is that of 'claviger dev', and no flag or variable names it
}

// World opens the simulated world, if one is named.
func (f *Flags) World() (*sim.World, error) {
	name := WorldFile(f.Streams, f.Sim)
	if name == "" {
		return nil, nil
	}
	world, err := sim.OpenWorld(name)
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	return world, nil
}

func (f *Flags) Open() (*Target, error) {
	t := &Target{Root: attest.IntelRoot(), epoch: f.MinEpoch}
	var err error
	if t.World, err = f.World(); err != nil {
		return nil, err
	}
	if t.World != nil {
		t.Root = t.World.Root()
	}
	if t.File, err = f.Pinned(); err != nil {
		return nil, err
	}
	if len(f.endpoints) > 0 {
		t.File.Endpoints = f.endpoints
	}
	if err := t.File.Check(); err != nil {
		return nil, err
	}
	m, err := t.File.ManifestOf()
	if err != nil {
		return nil, err
	}
	if f.Sim == "" && !m.Root.Simulated {
		t.World, t.Root = nil, attest.IntelRoot() // the variable is for other clusters than this one
	}
	if t.World == nil && m.Root.Simulated {
		if err := f.findWorld(t, m); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// Now is the time in the simulated world, or that of this machine.
func (t *Target) Now() time.Time {
	if t.World == nil {
		return time.Now()
	}
	return t.World.Now()
}

// Now is the time where the cluster of the flags is.
func (f *Flags) Now() time.Time {
	t, err := f.Open()
	if err != nil {
		return time.Now()
	}
	return t.Now()
}

// Client returns a client that shows no evidence, or that of a simulated enclave.
func (t *Target) Client(tee enclave.TEE) (*client.Client, error) {
	config := client.Config{ClusterID: t.File.ClusterID, Endpoints: t.File.Endpoints, Root: t.Root, MinEpoch: t.epoch, Clock: t.Now}
	if tee != nil {
		config.Attest = simworld.Attest(t.World, tee)
	}
	return client.New(config)
}

// Call uses a client of the target within the timeout of the flags.
func (f *Flags) Call(ctx context.Context, t *Target, tee enclave.TEE, use func(context.Context, *client.Client) error) error {
	ctx, cancel, err := f.Bounded(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	c, err := t.Client(tee)
	if err != nil {
		return err
	}
	defer c.Close()
	return Unreached(use(ctx, c))
}

// LeaderPatience bounds the second question, to the leader.
const LeaderPatience = 5 * time.Second

// View is a cluster as an operator sees it through one of its members.
type View struct {
	Target   *Target
	any      bool           // members that the node policy shuts out are believed, too
	Client   *client.Client // releases nothing
	Now      api.Cluster    // what the member says; proved as far as client.Cluster does it
	Manifest *api.Manifest  // of now

	answered func() // stops the notice of what the command waits for
}

// WaitsFor says that the cluster has answered, and that the command now waits for something else.
func (f *Flags) WaitsFor(v *View, what string) {
	v.answered()
	v.answered = Patiently(f.Streams, what, f.Timeout)
}

// Look asks a member of the target about the cluster, and uses what it says within the timeout of the flags. It reaches members
// that the node policy shuts out, too: operators must be able to mend a policy that none of them satisfies.
func (f *Flags) Look(ctx context.Context, use func(context.Context, *View) error) error {
	return f.lookAt(ctx, true, use)
}

// Believe is look where something is done by the word of the members: only those that the node policy accepts have one.
func (f *Flags) Believe(ctx context.Context, use func(context.Context, *View) error) error {
	return f.lookAt(ctx, false, use)
}

func (f *Flags) lookAt(ctx context.Context, anyMember bool, use func(context.Context, *View) error) error {
	t, err := f.Open()
	if err != nil {
		return err
	}
	ctx, cancel, err := f.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	v := &View{Target: t, any: anyMember, answered: Patiently(f.Streams, "the cluster to answer", f.Timeout)}
	defer func() { v.answered() }()
	if v.Client, err = v.Ask(0, t.File.Endpoints...); err != nil {
		return err
	}
	defer v.Client.Close()
	if v.Now, err = v.Client.Cluster(ctx); err != nil {
		return Unreached(err)
	}
	if v.Manifest, err = v.Now.Verify(t.File.ClusterID); err != nil {
		return err
	}
	return use(ctx, v)
}

// Ask returns a client of members that know the node policy up to a version at least, and of the epoch that was seen.
func (v *View) Ask(nodePolicy uint64, endpoints ...string) (*client.Client, error) {
	t, epoch := v.Target, v.Target.epoch
	if v.Client != nil {
		epoch = max(epoch, v.Client.Epoch())
	}
	return client.New(client.Config{ClusterID: t.File.ClusterID, Endpoints: endpoints, Root: t.Root, MinEpoch: epoch, Clock: t.Now,
		MinNodePolicy: nodePolicy, AnyMember: v.any, NoMembers: true})
}

// Bounded returns a context that ends after the timeout of the flags, for a command that asks the cluster alone.
func (f *Flags) Bounded(ctx context.Context) (context.Context, context.CancelFunc, error) {
	ctx, cancel, err := f.Limited(ctx)
	if err != nil {
		return nil, nil, err
	}
	answered := Patiently(f.Streams, "the cluster to answer", f.Timeout)
	return ctx, func() { answered(); cancel() }, nil
}

// Limited is bounded without a word about what the command waits for.
func (f *Flags) Limited(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if f.Timeout <= 0 {
		return nil, nil, cli.Usagef("--timeout %s: use a duration above zero, such as 30s", f.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	return ctx, cancel, nil
}

// ImageFlags describe the simulated enclave that a command plays.
type ImageFlags struct {
	Machine   string
	Kind      string
	Image     sim.Image
	OutOfDate bool

	cmd *cobra.Command // nil unless the flags are registered
}

func (f *ImageFlags) Register(cmd *cobra.Command) {
	f.cmd = cmd
	flags := cmd.Flags()
	flags.StringVar(&f.Machine, "machine", "", "`name` of the simulated machine that the enclave runs on")
	flags.StringVar(&f.Kind, "kind", "sgx", "`kind` of the simulated enclave: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro")
	flags.StringVar(&f.Image.Name, "image", "", "`name` of the image: its measurement is a hash of name and version; sim.App(name) in Go")
	flags.StringVar(&f.Image.Version, "image-version", sim.App("").Version, "`version` of the image; \"\" is an image without one, as sim.Image{Name: name} in Go")
	cli.MayBeEmpty(flags, "image-version")
	flags.StringVar(&f.Image.Signer, "signer", "", "`name` of the image's signer (sgx)")
	flags.Uint16Var(&f.Image.ProdID, "prod", 0, "product id of the image (sgx)")
	flags.Uint16Var(&f.Image.SVN, "svn", 0, "security version of the image (sgx)")
	flags.BoolVar(&f.Image.Debug, "debug-enclave", false, "launch the image in debug mode, as a host could")
	flags.BoolVar(&f.OutOfDate, "out-of-date-tcb", false, "simulate a machine with outdated firmware")
	cli.Choices(cmd, "kind", string(enclave.SGX), string(enclave.TDX), string(enclave.SNP), string(enclave.AzureSNP), string(enclave.AzureTDX),
		string(enclave.NitroTPM), string(enclave.Nitro))
}

// Launch starts the simulated enclave in the target's world.
func (f *ImageFlags) Launch(t *Target) (*sim.Enclave, error) {
	if t.World == nil {
		return nil, cli.Usagef("this command works only with simulated enclaves (real ones use kds/client); specify a simulated world with --sim")
	}
	if f.Machine == "" || f.Image.Name == "" {
		return nil, cli.Usagef("--machine and --image are needed, as in --machine laptop --image orders")
	}
	kind, err := enclave.ParseKind(f.Kind)
	if err != nil {
		return nil, cli.Usagef("--kind: %w", err)
	}
	if kind != enclave.SGX && f.cmd != nil {
		if err := cli.Unused(f.cmd, "with --kind "+f.Kind+": only SGX enclaves have it", "signer", "prod", "svn"); err != nil {
			return nil, err
		}
	}
	f.Image.Kind = kind
	place, err := simworld.At(t.World, f.Machine, f.OutOfDate)
	if err != nil {
		return nil, err
	}
	tee, err := place.Machine.Launch(f.Image)
	if errors.Is(err, sim.ErrImage) {
		return nil, &cli.UsageError{Err: err}
	}
	return tee, err
}

// FromLeader asks the leader, who knows more, if it can be reached; else the first answer does.
func (v *View) FromLeader(ctx context.Context) api.Cluster {
	ctx, cancel := context.WithTimeout(ctx, LeaderPatience)
	defer cancel()
	now := v.Now
	if leaderOf(now) < 0 {
		now = v.fromFollower(ctx)
	}
	i := leaderOf(now)
	if i < 0 || now.Members[i].Lag != nil {
		return now
	}
	if reply, err := v.cluster(ctx, now.Members[i].APIAddr); err == nil {
		return reply
	}
	return now
}

func leaderOf(c api.Cluster) int {
	return slices.IndexFunc(c.Members, func(m api.Member) bool { return m.Leader })
}

// followerPatience bounds the wait for members that may all have ended.
const followerPatience = 2 * time.Second

// fromFollower asks all members, and returns the first answer that names a leader; without one, what is known. A member whose disk has failed,
// or that is cut off from the others, knows no leader.
func (v *View) fromFollower(ctx context.Context) api.Cluster {
	ctx, cancel := context.WithTimeout(ctx, followerPatience)
	defer cancel()
	replies := make(chan api.Cluster, len(v.Now.Members))
	for _, m := range v.Now.Members {
		go func() {
			reply, _ := v.cluster(ctx, m.APIAddr) // an error names nobody
			replies <- reply
		}()
	}
	for range v.Now.Members {
		if reply := <-replies; leaderOf(reply) >= 0 {
			return reply
		}
	}
	return v.Now
}

// cluster asks the member at an address.
func (v *View) cluster(ctx context.Context, address string) (api.Cluster, error) {
	c, err := v.Ask(v.Client.NodePolicy(), address)
	if err != nil {
		return api.Cluster{}, err
	}
	defer c.Close()
	ctx, cancel := WhileOpen(ctx, address)
	defer cancel()
	return c.Cluster(ctx)
}
