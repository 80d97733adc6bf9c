package simsite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// devMachine is the simulated machine of the function host.
const devMachine = "fn-1"

// Dev is the running environment of 'claviger dev': a simulated cluster and a function host. Its directory contains the
// world file and the cluster file that other commands use.
type Dev struct {
	World     string   `json:"world"`   // file
	Cluster   string   `json:"cluster"` // file
	ClusterID api.ID   `json:"cluster_id"`
	Endpoints []string `json:"endpoints"`
	Public    string   `json:"public"`    // URL of the public API, over plain HTTP
	Functions string   `json:"functions"` // URL
	Runtime   string   `json:"runtime"`   // constraint of the function runtime
	Operator  string   `json:"operator"`  // file with the secret key of the cluster's one operator
	Restored  bool     `json:"restored"`  // the cluster of the last run was restored, with all its data
	Note      string   `json:"note,omitempty"`

	cluster    *Cluster
	host       *FunctionHost
	stopPublic func() error // stops the server of the public API
	stopAdmin  func() error // stops the admin listener of the function host
	unlock     func() error
}

// DevOptions configure StartDev. Addresses are host:port.
type DevOptions struct {
	Dir       string   // directory for all persistent data
	Functions string   // address of the function host
	Public    string   // address of the public API; see DefaultPublic
	Fetch     []string // origins that functions may call, which may be on this machine
	Fresh     bool     // discard the cluster of the last run, and bootstrap a new one
	Recover   bool     // start by a recovery, which adds an epoch and a root generation

	// Largest contains the highest limits that projects may request. Values below the defaults are raised to them.
	Largest     client.Limits
	SnapshotMiB int // see fnd.Limits
	ProjectMiB  int // see fnd.Limits
	Log         *slog.Logger
	// Waiting is called repeatedly with the reason why the function host cannot start yet, for example because approvers
	// must accept its restored backup. See fnd.Params.
	Waiting func(error)
}

// DefaultPublic is the default address of the public API. If it is in use, StartDev picks a free port instead.
const DefaultPublic = "127.0.0.1:7443"

// StartDev starts the cluster of the last run in the directory, or a new one, and a function host.
func StartDev(ctx context.Context, o DevOptions) (*Dev, error) {
	permitted, err := (&fnd.Fetch{Private: o.Fetch}).Permissions()
	if err != nil {
		return nil, err
	}
	// Listen before touching any file. If an earlier run is still listening at the address, this run fails here, and leaves that
	// run's cluster file alone.
	listener, err := net.Listen("tcp", o.Functions)
	if err != nil {
		return nil, err
	}
	publicListener, err := net.Listen("tcp", o.Public)
	if err != nil && o.Public == DefaultPublic {
		publicListener, err = net.Listen("tcp", "127.0.0.1:0")
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	d, err := startDev(ctx, &o, listener, permitted)
	if err != nil {
		return nil, errors.Join(err, ignoreClosed(listener.Close()), publicListener.Close())
	}
	d.servePublic(ctx, publicListener, o.Log)
	return d, nil
}

// servePublic serves the public API of the first node in the background.
func (d *Dev) servePublic(ctx context.Context, l net.Listener, log *slog.Logger) {
	d.stopPublic = serveInBackground(ctx, func(ctx context.Context) error {
		return daemon.ServePublic(ctx, l, d.cluster.Node(slots[0]).PublicAPI(), nil, log)
	})
	d.Public = "http://" + l.Addr().String()
}

// serveInBackground runs a server until the returned function is called, even if ctx ends earlier. That function waits for the
// server, and returns its error unless that is the cancellation.
func serveInBackground(ctx context.Context, serve func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	go func() { done <- serve(ctx) }()
	return func() error {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	}
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// MakeDirectory creates the directory of a simulated world, unless it exists. A new directory gets a .gitignore, because it
// will contain keys.
func MakeDirectory(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return durable.Replace(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o600)
}

func startDev(ctx context.Context, o *DevOptions, listener net.Listener, permitted egress.Permissions) (*Dev, error) {
	if err := MakeDirectory(o.Dir); err != nil {
		return nil, err
	}
	unlock, err := lockFile(filepath.Join(o.Dir, "dev.lock"))
	if err != nil {
		return nil, err
	}
	d := newDev(o.Dir, unlock)
	if err := d.start(ctx, o, listener, permitted); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func newDev(dir string, unlock func() error) *Dev {
	return &Dev{
		World:    filepath.Join(dir, "world.json"),
		Cluster:  filepath.Join(dir, "cluster.json"),
		Operator: filepath.Join(dir, "dev-operator.key"),
		unlock:   unlock,
	}
}

func (d *Dev) start(ctx context.Context, o *DevOptions, listener net.Listener, permitted egress.Permissions) error {
	world, err := sim.CreateWorld(d.World)
	if errors.Is(err, fs.ErrExist) {
		world, err = sim.OpenWorld(d.World)
	}
	if err != nil {
		return err
	}
	// Remove the cluster file until the cluster serves, so that scripts can wait for the file to appear.
	if err := durable.Remove(d.Cluster); err != nil {
		return err
	}
	if err := d.startCluster(ctx, o, world); err != nil {
		return err
	}
	if err := d.writeOperatorKey(d.cluster.Operator.Seed()); err != nil {
		return err
	}
	file := d.cluster.File()
	d.ClusterID = file.ClusterID
	d.Endpoints = file.Endpoints
	if err := file.Create(d.Cluster); err != nil {
		return err
	}

	stores := filepath.Join(o.Dir, "data", "fn-"+file.ClusterID.String()[:16]) // one directory for each cluster, named by the start of its id
	configure := func(p *fnd.Params) {
		p.Limits = o.hostLimits()
		p.Waiting = o.Waiting
	}
	d.host, err = startFunctionHost(ctx, d.cluster, devMachine, stores, listener, permitted, o.Log, configure)
	if err != nil {
		return err
	}
	d.Functions = d.host.URL
	d.Runtime = d.host.Constraint
	return d.serveAdmin(ctx, o)
}

// hostLimits converts o.Largest to the limits of a function host, rounded up to whole MiB and seconds.
func (o *DevOptions) hostLimits() fnd.Limits {
	const mib = 1 << 20
	divideUp := func(n, unit int64) int { return int((n + unit - 1) / unit) }
	defaults := functions.DefaultLimits
	return fnd.Limits{
		CallMemoryMiB: divideUp(max(o.Largest.Memory, defaults.Memory), mib),
		CallSeconds:   divideUp(int64(max(o.Largest.Time, defaults.Time)), int64(time.Second)),
		BundleMiB:     divideUp(max(o.Largest.Bundle, defaults.Bundle), mib),
		ArgumentsMiB:  divideUp(max(o.Largest.Arguments, defaults.Arguments), mib),
		ResultMiB:     divideUp(max(o.Largest.Result, defaults.Result), mib),
		SnapshotMiB:   o.SnapshotMiB,
		ProjectMiB:    o.ProjectMiB,
	}
}

// writeOperatorKey writes the operator's key for the other commands.
func (d *Dev) writeOperatorKey(seed []byte) error {
	return durable.Replace(d.Operator, fmt.Appendf(nil, "%x\n", seed), 0o600)
}

// Close stops everything gracefully.
func (d *Dev) Close() error {
	var errs []error
	if d.stopPublic != nil {
		errs = append(errs, d.stopPublic())
	}
	if d.stopAdmin != nil {
		errs = append(errs, d.stopAdmin())
	}
	if d.host != nil {
		errs = append(errs, d.host.Close())
	}
	if d.cluster != nil {
		errs = append(errs, d.cluster.Close())
	}
	return errors.Join(append(errs, d.unlock())...)
}
