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
