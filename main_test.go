package claviger_test

import (
	"context"
	"log"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

func TestMain(m *testing.M) {
	m.Run()
	for _, cleanup := range slices.Backward(examples.cleanups) {
		cleanup()
	}
}

// fixture is a simulated cluster with a policy that allows one build.
type fixture struct {
	site   *apptest.Site
	policy *apptest.Policy
	build  app.Config
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{site: apptest.New(t), build: app.Config{Name: "orders"}}
	f.policy = f.site.Policy(f.build)
	f.build.Policy = f.policy.Constraint()
	return f
}

func (f *fixture) openKeys(t testing.TB, machine string) *claviger.Keys {
	t.Helper()
	keys, err := f.site.Machine(machine).Keys(f.build)
	if err != nil {
		t.Fatalf("opening the keys on %s: %v", machine, err)
	}
	return keys
}

var (
	examples       = &exampleTB{}
	exampleFixture = sync.OnceValue(func() *fixture { return newFixture(examples) })
)

// openOn replaces Open in the examples, whose cluster does not exist yet when they are compiled.
func openOn(machine string) *claviger.Keys { return exampleFixture().openKeys(examples, machine) }

// rotateKeys returns when every program of the examples seals with a new version.
func rotateKeys() {
	exampleFixture().policy.Rotate()
	awaitLease(examples)
}

// printRecipient stands for 'claviger key public --age'.
func printRecipient(name string, version uint64) string {
	return exampleFixture().recipientOf(examples, name, version)
}

// recipientOf asks the cluster as an outsider does, without evidence.
func (f *fixture) recipientOf(t testing.TB, name string, version uint64) string {
	t.Helper()
	file, err := clusterfile.Parse(f.site.ClusterFile())
	if err != nil {
		t.Fatal(err)
	}
	world, err := sim.OpenWorld(f.site.Machine("outsider").Getenv("CLAVIGER_SIM"))
	if err != nil {
		t.Fatal(err)
	}
	outsider, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	defer outsider.Close()
	reply, err := outsider.PublicKey(t.Context(), api.PublicKeyRequest{
		Constraint: f.build.Policy,
		Name:       f.build.Name + "/key/" + name,
		Purpose:    "age",
		Version:    api.Version{Generation: api.FirstGeneration, Counter: version},
	})
	if err != nil {
		t.Fatal(err)
	}
	return reply.Recipient
}

// exampleTB has the methods of testing.TB that apptest calls, because an example has no testing.T.
type exampleTB struct {
	testing.TB
	cleanups []func()
}

func (*exampleTB) Helper()                           {}
func (*exampleTB) Context() context.Context          { return context.Background() }
func (*exampleTB) Fatal(args ...any)                 { log.Fatal(args...) }
func (*exampleTB) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
func (*exampleTB) Errorf(format string, args ...any) { log.Fatalf(format, args...) }
func (e *exampleTB) Cleanup(cleanup func())          { e.cleanups = append(e.cleanups, cleanup) }

func (e *exampleTB) TempDir() string {
	dir, err := os.MkdirTemp("", "claviger-example")
	if err != nil {
		log.Fatal(err)
	}
	e.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}
