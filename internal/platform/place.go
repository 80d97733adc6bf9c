package platform

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/tsm"
)

// Place is where a process runs, and whom it trusts there.
type Place struct {
	// TEE is what proves to others which code this process is.
	TEE enclave.TEE
	// Root ends the chains of all evidence, this process's own and that of others. It says whether the place is simulated.
	Root attest.Root
	// Collateral is where collateral comes from; nil where evidence goes without, since the cluster has its own.
	Collateral Source
	// Early is Collateral of Intel's next evaluation, which counts in some months. It judges nobody; nil where there is none.
	Early Source
	// Cluster is the cluster that the process belongs to; nil until a node has one. See Join.
	Cluster *clusterfile.File
	// Data is the data directory of the process, where its client remembers the members' addresses; empty if there is none.
	Data string
	// Dial opens connections to the nodes; nil is TCP.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Clock is the host's clock; nil is time.Now.
	Clock func() time.Time
	// Warning is what people have to be told about the place; empty if there is nothing.
	Warning string
	// Approver is how commands name the key that approves builds, where the place knows one.
	Approver string
	// Log may be read by the host; nil drops it.
	Log *slog.Logger

	setting string       // that names the source of collateral, for people
	close   func() error // nil: nothing to do
}

// Options say what a program brings along.
type Options struct {
	// Root replaces the root of trust of real hardware. Only a binary that is never released sets it.
	Root attest.Root
	// Collateral says where collateral comes from; nil is nowhere.
	Collateral *Collateral
	// Kernel is that of this process if it is nil.
	Kernel tsm.Kernel
	// Services reaches the local services of Azure's host, or a pod's attestation agent; nil is the network.
	Services http.RoundTripper
	// Log may be read by the host; nil drops it.
	Log *slog.Logger
	// Node says that the program is a key node.
	Node bool

	looking bool // Look is the caller
}

// ErrNodeInEnclave is returned to a key node in a Nitro Enclave.
var ErrNodeInEnclave = fmt.Errorf("%w: a node does not run in a Nitro Enclave, which has no disk; run it on an instance with NitroTPM", ErrConfig)

// Open returns the place that this process is in, on real hardware. Without a TEE the error is a [MissingError]. The caller closes the place.
func Open(o Options) (*Place, error) {
	o.SetDefaults()
	tee, err := openTEE(kinds, &o)
	if err != nil {
		return nil, err
	}
	if o.Node && tee.Kind() == enclave.Nitro {
		return nil, ErrNodeInEnclave
	}
	p := &Place{TEE: tee, Root: o.Root, Log: o.Log}
	if c := o.Collateral; c != nil {
		p.setting = c.setting()
		if p.Collateral, p.Early, p.close, err = c.open(p.Root, o.Log); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// SetDefaults fills in the root of trust, the kernel and the log if they are not set.
func (o *Options) SetDefaults() {
	if o.Root.Key == nil {
		o.Root = attest.IntelRoot()
	}
	if o.Kernel == nil {
		o.Kernel = tsm.Linux{}
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
}

// Close ends what fetches collateral.
func (p *Place) Close() error {
	if p.close == nil {
		return nil
	}
	return p.close()
}

// ErrOtherRoot says that a cluster has another root of trust than this place: one of them is simulated, or they are of two simulations.
var ErrOtherRoot = errors.New("the cluster and this machine have different roots of trust")

// Join makes a process part of the cluster in a file.
func (p *Place) Join(f *clusterfile.File) error {
	m, err := f.ManifestOf()
	if err != nil {
		return err
	}
	if p.Root.ID() != m.Root.ID {
		return fmt.Errorf("%w: the cluster's is %x (simulated: %t), and here it is %s", ErrOtherRoot, m.Root.ID[:4], m.Root.Simulated, p.Root.Name)
	}
	p.Cluster = f
	return nil
}

// collateralTime is how long evidence waits for collateral. It is fetched meanwhile, for the next time.
const collateralTime = 2500 * time.Millisecond

// Evidence returns what proves to others which code this process is. Where the source of collateral fails or takes long, the quote goes
// alone, and the cluster judges it by collateral of its own.
func (p *Place) Evidence(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	return ratls.Attester(p.TEE.Quote, func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		if p.Collateral == nil {
			return nil, nil
		}
		ctx, cancel := context.WithTimeout(ctx, collateralTime)
		defer cancel()
		collateral, err := p.Collateral(ctx, quote)
		if err != nil && p.Log != nil {
			p.Log.Warn("no collateral for this machine's quote; the cluster will verify it with its own collateral", "error", err, "source", p.setting)
		}
		if err != nil {
			return nil, nil
		}
		return collateral, nil
	})(ctx, reportData)
}
