//go:build linux

package starttest

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/fakevm"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/policy"
)

var errDown = errors.New("the service is down")

// site is a cluster of one node, a fake VM that a policy allows, and the vendors' services. One service is down.
type site struct {
	t        *testing.T
	dir      string
	outage   outage
	log      *causeLog
	cluster  *simcluster.Cluster
	file     *clusterfile.File
	policy   string
	machine  platform.Options
	vendors  string // the URL of the PCCS and of AMD's service
	database string // its URL, or empty

	quoted  atomic.Bool // the TDX guest has received a quote
	onQuote func()
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func newSite(t *testing.T, o outage, cause []string) *site {
	s := &site{t: t, dir: t.TempDir(), outage: o, log: &causeLog{cause: cause, seen: make(chan struct{})}, onQuote: func() {}}
	t.Cleanup(s.log.noteSeen) // releases the requests that a silent service still holds
	world := sim.NewWorld([32]byte{1}, nil)
	place := "c3-and-xeon"
	if o.service == amd || o.service == collateral {
		place = "epyc" // its host supplies no certificates, and it needs other collateral than the node
	}
	vm, err := fakevm.New(world, place, "server")
	s.check(err)
	vendors, err := fakevm.VendorServices(world, vm)
	s.check(err)

	s.startCluster(world)
	s.allowMachine(vm, s.serve(vendors))
	s.file = s.cluster.File()
	s.file.Endpoints = []string{s.forwardTo(s.file.Endpoints[0])}
	s.vendors = s.serve(s.withOutage(vendors))
	s.machine = vm.Options()
	s.machine.Kernel = tdxHost{vm, s}
	return s
}

// newHealthySite returns a site with a TDX guest, whose cluster can be stopped and restored. A cluster with more nodes cannot be restored.
func newHealthySite(t *testing.T, moreNodes ...string) (*site, *agenttest.Cluster) {
	s := &site{t: t, dir: t.TempDir(), log: &causeLog{seen: make(chan struct{})}, onQuote: func() {}}
	cluster := agenttest.NewCluster(t)
	s.cluster = cluster.Nodes()
	for _, slot := range moreNodes {
		s.check(s.cluster.Start(t.Context(), slot))
	}
	_, err := s.cluster.AwaitVoters(t.Context(), 1+len(moreNodes))
	s.check(err)
	vm, err := fakevm.New(s.cluster.World, "c3-and-xeon", "server")
	s.check(err)
	vendors, err := fakevm.VendorServices(s.cluster.World, vm)
	s.check(err)
	s.vendors = s.serve(vendors)
	s.policy = cluster.Allow("orders", s.entryOf(vm, s.vendors))
	s.file = s.cluster.File()
	s.machine = vm.Options()
	s.machine.Kernel = tdxHost{vm, s}
	return s, cluster
}

// runWithDatabase calls start while PostgreSQL is stopped, and starts the server at the end of the outage.
func (s *site) runWithDatabase(start func() error) error {
	server := postgrestest.Start(s.t)
	server.Stop(s.t)
	s.database = server.URL()
	ended := make(chan error, 1)
	go func() { ended <- start() }()
	select {
	case <-s.log.seen:
		server.Run(s.t)
		return <-ended
	case err := <-ended:
		return err
	}
}

// startCluster starts a node. In an outage of the source of collateral, it can fetch only the collateral of its own kind of platform.
func (s *site) startCluster(world *sim.World) {
	s.cluster = simcluster.New(world, s.t.TempDir(), slog.New(slog.DiscardHandler))
	s.t.Cleanup(func() { s.cluster.Close() })
	config, err := s.cluster.Config("a")
	s.check(err)
	config.Collateral = func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		q, err := attest.ParseEvidence(quote)
		if err == nil && q.TEE() == attest.SNP && s.outage.service == collateral {
			return nil, errors.New("this cluster is offline")
		}
		return world.Collateral(ctx, quote)
	}
	boot, err := s.cluster.Launch(s.t.Context(), config)
	s.check(err)
	select {
	case <-boot.Ready():
	case <-boot.Ended:
		s.t.Fatalf("the first node has ended: %v", boot.Err)
	}
}

// entryOf returns the entry of a policy that allows a VM.
func (s *site) entryOf(vm *fakevm.VM, vendors string) govern.Alternative {
	ctx := s.t.Context()
	machine := vm.Options()
	machine.Collateral = &platform.Collateral{URL: vendors, AMDURL: vendors, InMemory: true}
	place, err := platform.Open(machine)
	s.check(err)
	defer place.Close()
	raw, err := place.TEE.Quote(ctx, [64]byte{})
	s.check(err)
	quote, err := attest.ParseEvidence(raw)
	s.check(err)
	constraint, err := policy.Of(quote, vm.KernelHashes)
	s.check(err)
	entry, err := govern.AlternativeOf(constraint)
	s.check(err)
	return entry
}

// allowMachine creates the policy.
func (s *site) allowMachine(vm *fakevm.VM, vendors string) {
	ctx := s.t.Context()
	approver := governtest.New(1)
	s.check(s.cluster.Operate(ctx, &api.Team{Name: "acme", Keys: [][]byte{approver.Wire()}, Policies: 1}))
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: s.cluster.Pins.ClusterID, Document: &govern.Document{
		Policy:    "acme/orders",
		Allow:     []govern.Alternative{s.entryOf(vm, vendors)},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}},
	}}).Marshal()
	s.check(err)
	c, err := s.cluster.Client(nil)
	s.check(err)
	defer c.Close()
	_, err = c.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})
	s.check(err)
	s.policy = policy.Governed(govern.Hash(text)).String()
}

func (s *site) isDown(service string) bool {
	select {
	case <-s.log.seen:
		return false
	default:
		return service == s.outage.service
	}
}

// use is a request to a service. During the outage it fails, or waits for the end.
func (s *site) use(ctx context.Context, service string) error {
	if !s.isDown(service) {
		return nil
	}
	if s.outage.how != silent {
		return errDown
	}
	select {
	case <-s.log.seen:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *site) serve(h http.Handler) (url string) {
	server := httptest.NewServer(h)
	s.t.Cleanup(server.Close)
	return server.URL
}

func (s *site) withOutage(vendors http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		service := "none"
		switch {
		case r.URL.Query().Has("blSPL"): // a request for a chip's certificate
			service = amd
		case strings.HasSuffix(r.URL.Path, "/crl"):
			service = collateral
		}
		switch err := s.use(r.Context(), service); {
		case err == nil:
			vendors.ServeHTTP(w, r)
		case s.outage.how == rateLimited:
			w.WriteHeader(http.StatusTooManyRequests)
		default:
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
}

// forwardTo returns an address that leads to a node's, except in an outage of the cluster.
func (s *site) forwardTo(address string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	s.check(err)
	s.t.Cleanup(func() { l.Close() })
	forward := func(near net.Conn) {
		defer near.Close()
		if s.use(s.t.Context(), keyNodes) != nil {
			return
		}
		far, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		go func() {
			defer far.Close()
			_, _ = io.Copy(far, near) // until either side closes
		}()
		_, _ = io.Copy(near, far)
	}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			go forward(near)
		}
	}()
	return l.Addr().String()
}

// tdxHost gives a guest empty quotes while its quote service fails, as Linux does.
type tdxHost struct {
	*fakevm.VM
	site *site
}

func (h tdxHost) Read(name string, limit int) ([]byte, error) {
	if strings.HasSuffix(name, "outblob") {
		if h.site.use(h.site.t.Context(), quotes) != nil {
			return nil, nil
		}
		h.site.quoted.Store(true)
		h.site.onQuote()
	}
	return h.VM.Read(name, limit)
}

// causeLog is a process's log. It ends the outage when a line names the cause.
type causeLog struct {
	cause []string
	seen  chan struct{}
	once  sync.Once

	mu   sync.Mutex
	text strings.Builder
}

func (l *causeLog) noteSeen() { l.once.Do(func() { close(l.seen) }) }

func (l *causeLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.WriteString(time.Now().Format("04:05.0 "))
	lacks := func(text string) bool { return !strings.Contains(string(b), text) }
	if !slices.ContainsFunc(l.cause, lacks) {
		l.noteSeen()
	}
	return l.text.Write(b)
}

func (l *causeLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
