package apptest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
)

// waitLimit is the timeout of every wait. It is generous, because its only purpose is to end a test that hangs.
const waitLimit = 2 * time.Minute

// Site is a simulated cluster, together with the machines on which apps run. It shuts down when its test ends.
type Site struct {
	t           testing.TB
	worldFile   string
	nodeDisks   string
	nodeSlots   []string
	world       *sim.World
	kds         *simcluster.Cluster
	lostCluster *simcluster.Memory // what a recovery needs to know about the lost cluster; nil while the cluster runs
	clusterFile []byte

	allowsAWS          bool
	policyCount        int
	inheritingPolicies []*Policy // the policies on which Inherit was called
}

// New starts a cluster of one node.
func New(t testing.TB) *Site {
	t.Helper()
	return newSite(t, simcluster.Slots[:1])
}

func newSite(t testing.TB, nodeSlots []string) *Site {
	t.Helper()
	file := filepath.Join(t.TempDir(), "world.json")
	world, err := sim.CreateWorld(file)
	if err != nil {
		t.Fatal(err)
	}
	return startSite(t, file, world, nodeSlots)
}

// Stranger starts another cluster under the same simulated root of trust. A host could bootstrap such a cluster, and direct
// apps to it.
func (s *Site) Stranger() *Site {
	s.t.Helper()
	return startSite(s.t, s.worldFile, s.world, s.nodeSlots)
}

func startSite(t testing.TB, file string, world *sim.World, nodeSlots []string) *Site {
	t.Helper()
	s := &Site{t: t, worldFile: file, world: world, nodeDisks: t.TempDir(), nodeSlots: nodeSlots}
	places, reservation, err := simcluster.ReservePlaces(nodeSlots)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reservation.Close() })
	s.kds, err = simcluster.StartAt(t.Context(), s.world, s.nodeDisks, nodeSlots, places, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.lostCluster != nil {
			return
		}
		if err := s.kds.Close(); err != nil {
			t.Errorf("stopping the cluster: %v", err)
		}
	})
	s.clusterFile, err = json.Marshal(s.kds.File())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// ClusterFile returns the content of the cluster file that apps pin.
func (s *Site) ClusterFile() []byte { return s.clusterFile }

// LoseCluster kills all nodes of the cluster at once, as a power failure would. Apps that need the cluster then wait for it.
func (s *Site) LoseCluster() {
	s.t.Helper()
	if s.lostCluster != nil {
		s.t.Fatal("the cluster is lost already")
	}
	s.lostCluster = s.kds.Memory()
	for _, slot := range s.nodeSlots {
		if err := s.kds.Kill(slot); err != nil {
			s.t.Fatal(err)
		}
	}
}

// RecoverCluster recovers the cluster from its nodes' disks, as its operators would with their shares and signatures.
func (s *Site) RecoverCluster() {
	s.t.Helper()
	if s.lostCluster == nil {
		s.t.Fatal("the cluster is not lost")
	}
	kds, err := simcluster.Restart(s.t.Context(), s.world, s.nodeDisks, s.nodeSlots, s.lostCluster, slog.New(slog.DiscardHandler))
	if err != nil {
		s.t.Fatalf("recovering the cluster: %v", err)
	}
	s.kds = kds
	s.lostCluster = nil
}

// Machine is a simulated machine with its own disk. The host controls both.
type Machine struct {
	site *Site
	name string
	dir  string
	env  map[string]string
}

// Machine returns a machine with an empty disk.
func (s *Site) Machine(name string) *Machine {
	return &Machine{site: s, name: name, dir: s.t.TempDir(), env: map[string]string{}}
}

// Clone returns another machine with a copy of the disk.
func (m *Machine) Clone(name string) *Machine {
	c := m.site.Machine(name)
	c.SetDisk(m.Disk())
	return c
}

// ExpireTCB makes the machine's TCB out of date, as if it had missed an update. It takes effect when an app next starts.
func (m *Machine) ExpireTCB() { m.Setenv("CLAVIGER_SIM_TCB", "out-of-date") }

// KeepCollateral makes the host supply collateral of the given age when an app next starts. A host could do that to hide Intel's
// later revocations from the app's peers. Intel's revocation lists are valid for 30 days.
func (m *Machine) KeepCollateral(age time.Duration) {
	m.Setenv("CLAVIGER_SIM_COLLATERAL_AGE", age.String())
}

// Setenv sets an environment variable for the apps that start later on this machine. It overrides the machine's default.
func (m *Machine) Setenv(name, value string) { m.env[name] = value }

// Dir returns the directory that is the machine's disk.
func (m *Machine) Dir() string { return m.dir }

// Disk is a copy of a machine's files, by relative path.
type Disk map[string][]byte

// Disk returns a copy of the machine's disk.
func (m *Machine) Disk() Disk {
	m.site.t.Helper()
	d := Disk{}
	err := filepath.WalkDir(m.dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		name, err := filepath.Rel(m.dir, path)
		if err != nil {
			return err
		}
		d[name], err = os.ReadFile(path)
		return err
	})
	if err != nil {
		m.site.t.Fatal(err)
	}
	return d
}

// SetDisk replaces the disk with an older copy, or with the disk of another machine. No app may be running.
func (m *Machine) SetDisk(d Disk) {
	m.site.t.Helper()
	if err := os.RemoveAll(m.dir); err != nil {
		m.site.t.Fatal(err)
	}
	for name, content := range d {
		path := filepath.Join(m.dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			m.site.t.Fatal(err)
		}
		if err := os.WriteFile(path, content, 0o600); err != nil {
			m.site.t.Fatal(err)
		}
	}
}

// Running is an app that has started on a machine.
type Running struct {
	// App is the value that was passed to Config.Start.
	App *app.App

	site    *Site
	appName string
	stop    context.CancelFunc
	done    chan error // receives the result of app.Run; each reader puts nil back for the next one

	sealsToSigner bool
}

// Start runs an app until Stop is called or the test ends, and fails the test if the app does not start. If Config.Cluster is
// empty, the app uses the site's cluster.
func (m *Machine) Start(cfg app.Config) *Running {
	m.site.t.Helper()
	r, err := m.tryStart(cfg)
	if err != nil {
		m.site.t.Fatalf("the app does not start on %s: %v", m.name, err)
	}
	return r
}

// Refused tries to start an app, and returns the error that prevents it. It fails the test if the app starts.
func (m *Machine) Refused(cfg app.Config) error {
	m.site.t.Helper()
	r, err := m.tryStart(cfg)
	if err == nil {
		r.Stop()
		m.site.t.Fatalf("the app started on %s, but was expected to fail", m.name)
	}
	return err
}

// tryStart runs an app, and waits until its Config.Start has returned or the app has failed.
func (m *Machine) tryStart(cfg app.Config) (*Running, error) {
	if attest.TEE(m.Getenv("CLAVIGER_SIM_KIND")).OnAWS() {
		m.site.allowAWS()
	}

	ctx, stop := context.WithCancel(context.Background())
	r := &Running{
		site:          m.site,
		appName:       cfg.Name,
		sealsToSigner: cfg.SealToSigner,
		stop:          stop,
		done:          make(chan error, 1),
	}
	ready := make(chan struct{})
	appStart := cfg.Start
	inheritingPolicies := m.site.inheritingPolicies
	cfg.Start = func(ctx context.Context, a *app.App) error {
		for _, p := range inheritingPolicies {
			if err := p.acceptOffers(); err != nil {
				return err
			}
		}
		if appStart != nil {
			if err := appStart(ctx, a); err != nil {
				return err
			}
		}
		r.App = a
		close(ready)
		return nil
	}
	cfg = m.withDefaults(cfg)
	go func() { r.done <- app.Run(ctx, cfg) }()

	limit := time.NewTimer(waitLimit)
	defer limit.Stop()
	select {
	case <-ready:
		m.site.t.Cleanup(r.stopAndWait)
		return r, nil
	case err := <-r.done:
		stop()
		return nil, err
	case <-limit.C:
		stop()
		return nil, errors.Join(fmt.Errorf("it is not ready after %v", waitLimit), <-r.done)
	}
}

// withDefaults gives an app the machine's environment. Unless cfg sets them, it also adds the site's cluster and a silent logger.
func (m *Machine) withDefaults(cfg app.Config) app.Config {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if len(cfg.Cluster) == 0 {
		cfg.Cluster = m.site.clusterFile
	}
	cfg.Getenv = m.Getenv
	return cfg
}

// Getenv returns a variable of the environment that the host gives the app.
func (m *Machine) Getenv(name string) string {
	if value, ok := m.env[name]; ok {
		return value
	}
	switch name {
	case "CLAVIGER_SIM":
		return m.site.worldFile
	case "CLAVIGER_MACHINE":
		return m.name
	case "CLAVIGER_DATA":
		return m.dir
	case "CLAVIGER_LISTEN":
		return "127.0.0.1:0"
	case "CLAVIGER_ENDPOINTS":
		return strings.Join(m.site.kds.Endpoints(), ",") // the endpoints may change in a recovery
	}
	return ""
}

// Stop ends the app gracefully.
func (r *Running) Stop() {
	r.site.t.Helper()
	r.stop()
	if err := <-r.done; err != nil {
		r.site.t.Errorf("the app ended with: %v", err)
	}
	r.done <- nil // for stopAndWait, at the end of the test
}

// Wait waits until the app ends by itself, for example after it has lost its store. It returns the reason.
func (r *Running) Wait() error {
	r.site.t.Helper()
	limit := time.NewTimer(waitLimit)
	defer limit.Stop()
	select {
	case err := <-r.done:
		r.done <- nil // for stopAndWait, at the end of the test
		return err
	case <-limit.C:
		r.site.t.Fatalf("the app is still running after %v", waitLimit)
		return nil
	}
}

func (r *Running) stopAndWait() {
	r.stop()
	<-r.done
	r.done <- nil
}
