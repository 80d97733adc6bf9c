// Package connect defines the flags that select a cluster, a simulated enclave or a key. It opens clients from them,
// and watchers of a cluster's published log.
package connect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Flags say which cluster to talk to, and under which root of trust.
type Flags struct {
	Streams   *cli.Streams
	Cluster   string
	Sim       string
	Endpoints []string // replace those of the cluster file
	Timeout   time.Duration
	MinEpoch  uint64  // if 0, the min_epoch of the cluster file or of its folder applies
	Memory    *Memory // nil, except in a server
}

// Register adds the flags of a command that connects to a cluster.
func (f *Flags) Register(s *cli.Streams, flags *pflag.FlagSet) {
	f.Streams = s
	flags.StringVar(&f.Cluster, "cluster", "", ClusterHelp)
	flags.StringVar(&f.Sim, "sim", "", WorldHelp+" for its own cluster; other nodes must run on real hardware")
	flags.StringSliceVar(&f.Endpoints, "endpoint", nil, "API `address` to use instead of those in the cluster file; may be repeated")
	flags.Uint64Var(&f.MinEpoch, "min-epoch", 0, "lowest `epoch` of the cluster to accept: the highest that you have seen")
	flags.DurationVar(&f.Timeout, "timeout", 30*time.Second, "give up after this long")
}

// RegisterOffline adds the flags of a command that only reads the cluster file (see Flags.Pinned), and does not connect.
func (f *Flags) RegisterOffline(s *cli.Streams, flags *pflag.FlagSet) {
	f.Streams = s
	flags.StringVar(&f.Cluster, "cluster", "", ClusterHelp)
	flags.StringVar(&f.Sim, "sim", "", "world `file` of the simulator, beside which the cluster file is; default $"+SimVariable)
}

// Target is the cluster that the command line selects.
type Target struct {
	File     *clusterfile.File
	World    *sim.World // nil for real hardware
	FileName string     // the path of File
	Root     attest.Root
	minEpoch uint64 // the lowest epoch to accept

	epochSource   string // the setting and file that minEpoch comes from, if any
	implicitWorld bool   // World defaulted to that of 'claviger dev'; no flag or variable names it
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

// Open reads the cluster file, and selects the root of trust: that of real hardware, or of a simulated world.
func (f *Flags) Open() (*Target, error) {
	t := &Target{FileName: f.ClusterFile(), Root: attest.IntelRoot(), minEpoch: f.MinEpoch}
	var err error
	t.World, err = f.World()
	if err != nil {
		return nil, err
	}
	if t.World != nil {
		t.Root = t.World.Root()
	}
	t.File, err = f.Pinned()
	if err != nil {
		return nil, err
	}
	if f.MinEpoch == 0 {
		t.minEpoch, t.epochSource = recordedEpoch(f.ClusterFile(), t.File)
	}
	if len(f.Endpoints) > 0 {
		t.File.Endpoints = f.Endpoints
	}
	if err := t.File.Check(); err != nil {
		return nil, err
	}
	m, err := t.File.ManifestOf()
	if err != nil {
		return nil, err
	}
	if f.Sim == "" && !m.Root.Simulated {
		// The cluster is real and --sim is not given, so ignore any simulated world that SimVariable names.
		t.World = nil
		t.Root = attest.IntelRoot()
	}
	if t.World == nil && m.Root.Simulated {
		if err := f.useDevWorld(t, m); err != nil {
			return nil, err
		}
	}
	if err := f.Memory.applyTo(t); err != nil {
		return nil, err
	}
	return t, nil
}

// Now returns the time of the simulated world, or of this machine if the cluster is real.
func (t *Target) Now() time.Time {
	if t.World == nil {
		return time.Now()
	}
	return t.World.Now()
}

// Now returns the time of the selected target, or of this machine if the target cannot be opened.
func (f *Flags) Now() time.Time {
	t, err := f.Open()
	if err != nil {
		return time.Now()
	}
	return t.Now()
}

// stragglers is shared by the clients of this process, so that a frozen node delays a command only once. It affects only the
// order in which endpoints are asked.
var stragglers client.Stragglers

// Client returns a client of the target. It presents the evidence of the simulated enclave tee, or none if tee is nil.
// Like a workload, it honours the file's min_node_policy. A View does not, so that operators can end a lockout.
func (t *Target) Client(tee enclave.TEE) (*client.Client, error) {
	config := client.Config{
		ClusterID:          t.File.ClusterID,
		Endpoints:          t.File.Endpoints,
		Root:               t.Root,
		MinEpoch:           t.minEpoch,
		MinNodePolicy:      t.File.MinNodePolicy,
		MinNodePolicyEpoch: t.File.MinNodePolicyEpoch,
		Clock:              t.Now,
		Stragglers:         &stragglers,
	}
	if tee != nil {
		config.Attest = simworld.Attest(t.World, tee)
	}
	return client.New(config)
}

// Call opens a client of the target, and passes it to the callback, with a context that ends after --timeout.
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
	err = Unreached(use(ctx, c))
	if errors.Is(err, ratls.ErrEpoch) {
		return t.explainEpoch(err)
	}
	return holder.ExplainMinimums(err)
}

// LeaderPatience is the timeout of a follow-up request, such as one to the leader after a follower has responded.
const LeaderPatience = 5 * time.Second

// View is a cluster as an operator sees it through one of its members.
type View struct {
	Target    *Target
	anyMember bool           // also accept members that do not satisfy the node policy
	Client    *client.Client // presents no evidence, so it cannot obtain keys
	Now       api.Cluster    // the cluster's current status as the member reports it, verified as far as client.Client.Cluster does
	Manifest  *api.Manifest  // the verified manifest from that status

	SameCluster string // the result of Flags.SameCluster, for printed commands

	stopNotice func() // cancels the notice that says what the command is waiting for
}

// WaitsFor replaces the pending "waiting for" notice, once the cluster has responded and the command waits for something
// else.
func (f *Flags) WaitsFor(v *View, what string) {
	v.stopNotice()
	v.stopNotice = Patiently(f.Streams, what, f.Timeout)
}

// WithAnyMember fetches the cluster's status from one member, and passes it to the callback, with a context that ends after
// --timeout. It also accepts members that do not satisfy the node policy, because operators must be able to repair a policy
// that no member satisfies.
func (f *Flags) WithAnyMember(ctx context.Context, use func(context.Context, *View) error) error {
	const anyMember = true
	return f.withView(ctx, anyMember, use)
}

// WithCompliantMember is like WithAnyMember, but accepts only members that satisfy the node policy. Use it when the command
// acts on what the members report.
func (f *Flags) WithCompliantMember(ctx context.Context, use func(context.Context, *View) error) error {
	const onlyCompliantMembers = false // as the anyMember argument
	return f.withView(ctx, onlyCompliantMembers, use)
}

func (f *Flags) withView(ctx context.Context, anyMember bool, use func(context.Context, *View) error) error {
	t, err := f.Open()
	if err != nil {
		return err
	}
	ctx, cancel, err := f.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	v := &View{Target: t, anyMember: anyMember, stopNotice: Patiently(f.Streams, "the cluster to answer", f.Timeout)}
	v.SameCluster = f.SameCluster()
	defer func() { v.stopNotice() }() // WaitsFor may replace the function
	// The search must leave time for the command itself, which may be about a cluster whose other nodes are down.
	searchTimeout := min(followerTimeout, f.Timeout/4)
	if err := v.openNewestEpoch(ctx, searchTimeout); err != nil {
		return err
	}
	if err := f.Memory.requireNodePolicy(ctx, v); err != nil {
		return err
	}
	defer v.Client.Close()
	v.Manifest, err = v.Now.Verify(t.File.ClusterID)
	if err != nil {
		return err
	}
	f.Memory.learnFrom(v)
	return use(ctx, v)
}

// anyNodePolicy is the argument of Ask that accepts every version of the node policy.
const anyNodePolicy = 0

// open sets v.Client and v.Now. If it succeeds, the caller must close the client.
func (v *View) open(ctx context.Context, minNodePolicy uint64) (err error) {
	v.Client, err = v.Ask(minNodePolicy, v.Target.File.Endpoints...)
	if err != nil {
		return err
	}
	v.Now, err = v.Client.Cluster(ctx)
	if err != nil {
		v.Client.Close()
		return Unreached(err)
	}
	return nil
}

// Ask returns a client for the given endpoints. The client accepts only members that know version minNodePolicy of the node
// policy or a later one, and whose epoch is not older than the one that the view has seen.
func (v *View) Ask(minNodePolicy uint64, endpoints ...string) (*client.Client, error) {
	return client.New(v.clientConfig(minNodePolicy, endpoints...))
}

func (v *View) clientConfig(minNodePolicy uint64, endpoints ...string) client.Config {
	t := v.Target
	epoch := t.minEpoch
	if v.Client != nil {
		epoch = max(epoch, v.Client.Epoch())
	}
	return client.Config{
		ClusterID:     t.File.ClusterID,
		Endpoints:     endpoints,
		Root:          t.Root,
		MinEpoch:      epoch,
		Clock:         t.Now,
		MinNodePolicy: minNodePolicy,
		AnyMember:     v.anyMember,
		NoMembers:     true,
		Stragglers:    &stragglers,
	}
}

// Bounded returns a context that ends after --timeout, for a command that waits only for the cluster. If the wait is long,
// it prints a notice that says so.
func (f *Flags) Bounded(ctx context.Context) (context.Context, context.CancelFunc, error) {
	ctx, cancel, err := f.Limited(ctx)
	if err != nil {
		return nil, nil, err
	}
	stopNotice := Patiently(f.Streams, "the cluster to answer", f.Timeout)
	stop := func() {
		stopNotice()
		cancel()
	}
	return ctx, stop, nil
}

// Limited is like Bounded, but never prints a notice.
func (f *Flags) Limited(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if f.Timeout <= 0 {
		return nil, nil, cli.Usagef("--timeout %s: use a duration above zero, such as 30s", f.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	return ctx, cancel, nil
}

// ImageFlags describe the simulated enclave that a command acts as.
type ImageFlags struct {
	Machine   string
	Kind      string
	Image     sim.Image
	OutOfDate bool

	cmd *cobra.Command // nil unless the flags are registered
}

// Register adds the flags to cmd.
func (f *ImageFlags) Register(cmd *cobra.Command) {
	f.cmd = cmd
	flags := cmd.Flags()
	flags.StringVar(&f.Machine, "machine", "", "`name` of the simulated machine that the enclave runs on")
	flags.StringVar(&f.Kind, "kind", "sgx", "`kind` of the simulated enclave: sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro")
	flags.StringVar(&f.Image.Name, "image", "", "`name` of the image: its measurement is a hash of name and version; sim.App(name) in Go")
	flags.StringVar(&f.Image.Version, "image-version", sim.App("").Version,
		"`version` of the image; \"\" is an image without one, as sim.Image{Name: name} in Go")
	cli.MayBeEmpty(flags, "image-version")
	flags.StringVar(&f.Image.Signer, "signer", "", "`name` of the image's signer (sgx)")
	flags.Uint16Var(&f.Image.ProdID, "prod", 0, "product id of the image (sgx)")
	flags.Uint16Var(&f.Image.SVN, "svn", 0, "security version of the image (sgx)")
	flags.BoolVar(&f.Image.Debug, "debug-enclave", false, "launch the image in debug mode, as a host could")
	flags.BoolVar(&f.OutOfDate, "out-of-date-tcb", false, "simulate a machine with outdated firmware")
	CompleteKind(cmd)
}

// CompleteKind lets the shell complete a flag --kind with the kinds of simulated enclaves.
func CompleteKind(cmd *cobra.Command) {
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

// FromLeader returns the cluster's status as the leader reports it, which includes the members' lag. If the leader cannot
// be reached, it returns the status from another member.
func (v *View) FromLeader(ctx context.Context) api.Cluster {
	ctx, cancel := context.WithTimeout(ctx, LeaderPatience)
	defer cancel()
	status := v.Now
	if leaderIndex(status) < 0 {
		status = v.fromFollower(ctx)
	}
	i := leaderIndex(status)
	if i < 0 || status.Members[i].Lag != nil { // a status that includes the lag already comes from the leader
		return status
	}
	if reply, err := v.askMember(ctx, status.Members[i].APIAddr); err == nil {
		return reply
	}
	return status
}

// leaderIndex returns the index of the leader in c.Members, or -1.
func leaderIndex(c api.Cluster) int {
	return slices.IndexFunc(c.Members, func(m api.Member) bool { return m.Leader })
}

// followerTimeout limits the wait for the other members, which may all be down.
const followerTimeout = 2 * time.Second

// fromFollower asks all members, and returns the first response that names a leader, or v.Now if none does. A member whose
// disk has failed, or that is cut off from the others, knows no leader.
func (v *View) fromFollower(ctx context.Context) api.Cluster {
	ctx, cancel := context.WithTimeout(ctx, followerTimeout)
	defer cancel()
	replies := make(chan api.Cluster, len(v.Now.Members))
	for _, m := range v.Now.Members {
		go func() {
			reply, _ := v.askMember(ctx, m.APIAddr) // after an error, the reply names no leader
			replies <- reply
		}()
	}
	for range v.Now.Members {
		if reply := <-replies; leaderIndex(reply) >= 0 {
			return reply
		}
	}
	return v.Now
}

// askMember fetches the cluster's status from the member at an address.
func (v *View) askMember(ctx context.Context, address string) (api.Cluster, error) {
	c, err := v.Ask(v.Client.NodePolicy(), address)
	if err != nil {
		return api.Cluster{}, err
	}
	defer c.Close()
	ctx, cancel := WhileOpen(ctx, address)
	defer cancel()
	return c.Cluster(ctx)
}
