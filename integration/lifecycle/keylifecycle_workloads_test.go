//go:build linux

package lifecycle

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
)

// This file lists the kinds of workload in the key lifecycle tests, and checks that the list is complete. doc.go defines the terms.

// workloadDriver operates one kind of workload, which stores numbered entries under keys from the cluster. The methods of different workloads run
// concurrently.
type workloadDriver interface {
	// setUp sets the workload up, and starts it for the first time.
	setUp() error
	startWorkload() error
	stopWith(with syscall.Signal)
	writeEntry(number int, text string) error
	readEntries() ([]string, error)
	createBackup(file string) error
	// restoreBackup starts a stopped workload from a backup. With interrupt, it kills the daemon once during the restore.
	restoreBackup(file string, interrupt bool) error
	// holderName returns the text by which a refusal of 'key retire' names this workload, if its admin must re-encrypt the data.
	holderName() string
	// reencryptData re-encrypts the data with the newest key version, as that admin would.
	reencryptData(interrupt bool) error
}

// workloadKind is a kind of workload, and a column of the tables in keylifecycle.md.
type workloadKind struct {
	title, id string
	source    string // the package or file of the product that gets the keys
	make      func(*workload) workloadDriver
}

// workloadKinds work with and without a policy. Tests rely on the first four being those with stores.
var workloadKinds = []workloadKind{
	{"app, files", "app", "enclave/app", func(w *workload) workloadDriver { return newAppDriver(w, false) }},
	{"app, PostgreSQL", "app-db", "enclave/app", func(w *workload) workloadDriver { return newAppDriver(w, true) }},
	{"functions, files", "host", "enclave/functions", func(w *workload) workloadDriver { return newHostDriver(w, false) }},
	{"functions, PostgreSQL", "host-db", "enclave/functions", func(w *workload) workloadDriver { return newHostDriver(w, true) }},
	{"disk", "disk", "cmd/internal/guest.DiskCommand", func(w *workload) workloadDriver { return &diskDriver{guestDriver: guestDriver{w}} }},
	{"`run`", "run", "cmd/internal/guest.RunCommand", func(w *workload) workloadDriver { return newRunDriver(w) }},
	{"`credentials`", "credentials", "cmd/internal/guest.CredentialsCommand", newCredentialsDriver},
	{"public key", "inbox", "cmd/claviger/internal/key", func(w *workload) workloadDriver { return inboxDriver{guestDriver{w}} }},
}

// withoutColumn lists the other code that handles keys, each with the reason why it needs no column in the tables.
var withoutColumn = map[string]string{
	"cmd/claviger/internal/connect":                   "it has the flags of a key request, and keeps no data",
	"cmd/internal/fnd":                                "it starts enclave/functions",
	"cmd/internal/guest.RunKeyCommand":                "it moves the keys of run and credentials, in their retirement",
	"cmd/internal/agent":                              "it keeps no data; vault.TestKeyLifecycle has its rotation, retirement and recoveries",
	"cmd/internal/agent/sealapi":                      "it serves internal/sealing, which has a column",
	"cmd/internal/agent/agenttest":                    "it runs agents in tests",
	"cmd/internal/guest.AgentCommand":                 "it starts cmd/internal/agent",
	"cmd/internal/guest.ContainerCommand":             "it gets its secrets from the credentials service, and keeps volumes on the disk",
	"cmd/internal/guest.ContainerLogsCommand":         "it keeps no data, and gets its certificate from the agent",
	"internal/keypair":                                "it keeps no data; apptest.TestRingKeepsItsPromises has its rotations and restores",
	"cmd/internal/simsite":                            "the demo keeps no data",
	"cmd/internal/luks":                               "it is the header of a disk",
	"kds":                                             "it is the cluster",
	"kds/httpapi":                                     "it is the cluster",
	"kds/node":                                        "it is the cluster",
	"enclave/functions/internal/catalog":              "it is a part of enclave/functions",
	"enclave/functions/internal/keyring":              "it is a part of enclave/functions",
	"enclave/functions/internal/project":              "it is a part of enclave/functions",
	"enclave/app/apptest":                             "it runs apps in their tests",
	"cmd/claviger/internal/store":                     "it only reads the stores of apps and hosts",
	"cmd/claviger/internal/admin":                     "it only prints the versions that workloads report",
	"cmd/claviger/internal/repair":                    "it only prints the versions that workloads report",
	"cmd/claviger/internal/gate":                      "it only asks whether a recovery has lost entries",
	"internal/workload/holder":                        "it takes only the constraint of an image from enclave/seal",
	"enclave/seal":                                    "the app's columns seal blobs",
	"internal/workload/workloadkeys":                  "the workloads get their keys through it",
	"internal/workload/workloadkeys/workloadkeystest": "it is a fake for tests",
	"internal/workload/keyroot":                       "it is a part of disks and enclave/seal",
	"internal/workload/stores":                        "it is the stores of apps and function hosts",
	".":                                               "internal/sealing implements it",
	"internal/workload/blobs":                         "it is a part of internal/sealing and enclave/app",
	"internal/workload":                               "it only asks whether a build is still allowed",
	"internal/workload/admission":                     "it only explains refusals",
	"kds/client":                                      "the workloads get their keys through it",
}

// workload is one running workload: its driver, and the entries that it must have.
type workload struct {
	workloadDriver
	env     *lifecycleEnv
	tenant  *tenant
	kind    workloadKind
	id      string
	machine string
	entries []string
	saved   savedCopy // the newest backup
}

type savedCopy struct {
	file    string
	entries []string
}

func (w *workload) runClaviger(args ...string) (string, error) {
	return w.env.runClaviger(w, args...)
}

// keyConstraint returns the constraint of the workload's keys: its policy, or otherwise its exact image.
func (w *workload) keyConstraint(kind enclave.Kind, image string) string {
	return cmp.Or(w.tenant.policy, w.env.imageConstraint(kind, image, w.env.version))
}

// asStore returns nil for a workload in a guest.
func (w *workload) asStore() *storeDriver {
	if s, ok := w.workloadDriver.(interface{ asStore() *storeDriver }); ok {
		return s.asStore()
	}
	return nil
}

// retryRequest repeats a request until it works, and logs the first failure.
func (w *workload) retryRequest(try func() error) error {
	first := try()
	if first == nil {
		return nil
	}
	w.env.T.Logf("%s tries again: %v", w.id, first)
	return keepTrying(try)
}

// addEntry writes one more entry.
func (w *workload) addEntry(label string) error {
	text := w.env.uniqueName(strings.ReplaceAll(label, " ", "-") + "-")
	err := w.retryRequest(func() error { return w.writeEntry(len(w.entries), text) })
	if err == nil {
		w.entries = append(slices.Clip(w.entries), text)
	}
	return err
}

// verifyEntries returns an error unless the workload reads back exactly the entries that were written.
func (w *workload) verifyEntries() error {
	var texts []string
	err := w.retryRequest(func() (err error) {
		texts, err = w.readEntries()
		return err
	})
	if err == nil && !slices.Equal(texts, w.entries) {
		return fmt.Errorf("read the entries %q, want %q", texts, w.entries)
	}
	return err
}

func (w *workload) restartWith(with syscall.Signal) error {
	w.stopWith(with)
	return w.startWorkload()
}

func (w *workload) saveBackup() error {
	w.saved = savedCopy{w.env.uniqueName("backup-"), w.entries}
	return w.createBackup(w.saved.file)
}

// TestKeyLifecycleCoversEveryWorkload fails for new code that gets keys from a cluster, until that code has a column in keylifecycle.md or
// a stated reason for having none.
func TestKeyLifecycleCoversEveryWorkload(t *testing.T) {
	t.Parallel()
	found, known := findKeyConsumers(t), maps.Clone(withoutColumn)
	for _, kind := range slices.Concat(workloadKinds, policyKinds) {
		known[kind.source] = kind.title
	}
	for _, name := range found {
		if known[name] == "" {
			t.Errorf("%s gets keys from a cluster: add it to workloadKinds and integration/lifecycle/keylifecycle.md, or say in withoutColumn why it needs no column", name)
		}
	}
	for name := range known {
		if !slices.Contains(found, name) {
			t.Errorf("%s gets no keys any more: remove its line", name)
		}
	}
}

// findKeyConsumers lists the packages that import workloadkeys or seal, or that mention api.KeyRequest. For cmd/internal/guest, it lists each
// command instead.
func findKeyConsumers(t *testing.T) []string {
	const guests = "cmd/internal/guest"
	sources, err := repo.ReadPackages(harness.Checkout())
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]bool{}
	for _, s := range sources {
		if slices.Contains(s.Imports, repo.Module+"/internal/workload/workloadkeys") || slices.Contains(s.Imports, repo.Module+"/enclave/seal") {
			found[s.Path] = true
		}
		inspectPackage(t, s.Path, func(n ast.Node) {
			switch n := n.(type) {
			case *ast.SelectorExpr:
				if from, ok := n.X.(*ast.Ident); ok && from.Name == "api" && n.Sel.Name == "KeyRequest" {
					found[s.Path] = true
				}
			case *ast.FuncDecl:
				if s.Path == guests && n.Name.IsExported() && strings.HasSuffix(n.Name.Name, "Command") {
					found[guests+"."+n.Name.Name] = true
				}
			}
		})
	}
	delete(found, guests)
	return slices.Sorted(maps.Keys(found))
}

func inspectPackage(t *testing.T, dir string, visit func(ast.Node)) {
	files, _ := filepath.Glob(harness.Checkout(dir, "*.go")) // fails for bad patterns only
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool { visit(n); return true })
	}
}
