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
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// devMachine is where the function host of dev runs.
const devMachine = "fn-1"

// Dev is a simulated cluster with a function host that stays up. Its directory has the world and the cluster file that the
// other commands take.
type Dev struct {
	World     string   `json:"world"`   // file
	Cluster   string   `json:"cluster"` // file
	ClusterID api.ID   `json:"cluster_id"`
	Endpoints []string `json:"endpoints"`
	Public    string   `json:"public"`    // URL of what is public, over plain HTTP
	Functions string   `json:"functions"` // URL
	Runtime   string   `json:"runtime"`   // constraint of the function runtime
	Operator  string   `json:"operator"`  // file with the secret key of the cluster's one operator
	Restored  bool     `json:"restored"`  // the cluster of the last run, with all that it had
	Note      string   `json:"note,omitempty"`

	cluster *Cluster
	host    *FunctionHost
	public  func() error // ends the server of what is public
	admin   func() error // ends the admin listener of the function host
	unlock  func() error
}

// DevOptions say how to run. Addresses are host:port.
type DevOptions struct {
	Dir       string   // for everything that is kept
	Functions string   // address of the function host
	Public    string   // address of what is public; another port if it is DefaultPublic and taken
	Fetch     []string // origins that functions may call, which may be on this machine
	Fresh     bool     // begin a new cluster
	Recover   bool     // start by a recovery, which adds an epoch and a root generation

	Largest     functions.Limits // what projects may ask for; what is less than the defaults counts as they do
	SnapshotMiB int              // see fnd.Limits, as the next
	ProjectMiB  int
	Log         *slog.Logger
	Waiting     func(error) // is told again and again why the function host has to wait, as for people who accept its restored backup; see fnd.Params
}

// DefaultPublic is where what is public is served, or at any other port if that one is taken.
const DefaultPublic = "127.0.0.1:7443"

// StartDev starts the cluster of the last run in the directory, or a new one, and a function host.
func StartDev(ctx context.Context, o DevOptions) (*Dev, error) {
	permitted, err := (&fnd.Fetch{Private: o.Fetch}).Permissions()
	if err != nil {
		return nil, err
	}
	// First of all: an earlier run that has the address has the cluster file too.
	listener, err := net.Listen("tcp", o.Functions)
	if err != nil {
		return nil, err
	}
	open, err := net.Listen("tcp", o.Public)
	if err != nil && o.Public == DefaultPublic {
		open, err = net.Listen("tcp", "127.0.0.1:0")
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	d, err := startDev(ctx, &o, listener, permitted)
	if err != nil {
		return nil, errors.Join(err, ignoreClosed(listener.Close()), open.Close())
	}
	d.servePublic(ctx, open, o.Log)
	return d, nil
}

// servePublic serves what is public of the first node.
func (d *Dev) servePublic(ctx context.Context, l net.Listener, log *slog.Logger) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	go func() { done <- daemon.ServePublic(ctx, l, d.cluster.Node(slots[0]).PublicAPI(), nil, log) }()
	d.Public = "http://" + l.Addr().String()
	d.public = func() error {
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

// MakeDirectory makes the directory of a simulated world. Git ignores a new one, because it gets keys.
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
	unlock, err := lock(filepath.Join(o.Dir, "dev.lock"))
	if err != nil {
		return nil, err
	}
	d := &Dev{
		World: filepath.Join(o.Dir, "world.json"), Cluster: filepath.Join(o.Dir, "cluster.json"),
		Operator: filepath.Join(o.Dir, "dev-operator.key"), unlock: unlock,
	}
	if err := d.start(ctx, o, listener, permitted); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (d *Dev) start(ctx context.Context, o *DevOptions, listener net.Listener, permitted egress.Permissions) error {
	world, err := sim.CreateWorld(d.World)
	if errors.Is(err, fs.ErrExist) {
		world, err = sim.OpenWorld(d.World)
	}
	if err != nil {
		return err
	}
	// Whoever waits for this file finds a cluster that serves.
	if err := durable.Remove(d.Cluster); err != nil {
		return err
	}
	if err := d.startCluster(ctx, o, world); err != nil {
		return err
	}
	if err := d.keepOperator(d.cluster.Operator.Seed()); err != nil {
		return err
	}
	file := d.cluster.File()
	d.ClusterID, d.Endpoints = file.ClusterID, file.Endpoints
	if err := file.Create(d.Cluster); err != nil {
		return err
	}
	stores := filepath.Join(o.Dir, "data", "fn-"+file.ClusterID.String()[:16])
	if d.host, err = startFunctionHost(ctx, d.cluster, devMachine, stores, listener, permitted, o.Log, func(p *fnd.Params) { p.Limits, p.Waiting = o.limits(), o.Waiting }); err != nil {
		return err
	}
	d.Functions, d.Runtime = d.host.URL, d.host.Constraint
	return d.serveAdmin(ctx, o)
}

// limits are those of a function host, whose steps are larger.
func (o *DevOptions) limits() fnd.Limits {
	up := func(n, step int64) int { return int((n + step - 1) / step) }
	d, l := functions.DefaultLimits, o.Largest
	return fnd.Limits{
		CallMemoryMiB: up(max(l.Memory, d.Memory), 1<<20), CallSeconds: up(int64(max(l.Time, d.Time)), int64(time.Second)),
		BundleMiB: up(max(l.Bundle, d.Bundle), 1<<20), ArgumentsMiB: up(max(l.Arguments, d.Arguments), 1<<20),
		ResultMiB: up(max(l.Result, d.Result), 1<<20), SnapshotMiB: o.SnapshotMiB, ProjectMiB: o.ProjectMiB,
	}
}

// keepOperator writes the operator's key for the other commands.
func (d *Dev) keepOperator(seed []byte) error {
	return durable.Replace(d.Operator, fmt.Appendf(nil, "%x\n", seed), 0o600)
}

// Close stops everything gracefully.
func (d *Dev) Close() error {
	var errs []error
	if d.public != nil {
		errs = append(errs, d.public())
	}
	if d.admin != nil {
		errs = append(errs, d.admin())
	}
	if d.host != nil {
		errs = append(errs, d.host.Close())
	}
	if d.cluster != nil {
		errs = append(errs, d.cluster.Close())
	}
	return errors.Join(append(errs, d.unlock())...)
}
