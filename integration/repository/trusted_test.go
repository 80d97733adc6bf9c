package repository

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// These lists have the packages that each daemon may link, besides those in ground. All linked code is trusted and must be audited, so
// adding a package needs a decision. trustedByHolders is for daemons that obtain keys from the cluster. A name that ends with a slash
// stands for all packages below it.
var (
	trustedByAll = []string{
		"attest", "internal/azure", "attest/internal/dcap", "attest/nitro", "internal/oereport", "attest/pck",
		"attest/pcs", "attest/sgx", "attest/snp", "attest/tcb", "attest/tdx", "attest/ear", "attest/ratls",
		"internal/paste", "policy", "enclave", "enclave/awsnitro", "enclave/azurevm", "enclave/ego",
		"enclave/internal/queue", "enclave/secret", "enclave/snpguest", "enclave/tdxguest", "kds/api",
		"kds/derive", "kds/govern", "cmd/internal/cli", "cmd/internal/config", "cmd/internal/daemon",
		"internal/platform/addressbook", "internal/platform/clusterfile", "internal/platform",
		"internal/refusal", "internal/nodepolicy", "internal/verdict",
	}
	trustedByHolders = []string{
		"enclave/internal/stream", "enclave/seal", "internal/workload/blobkey", "internal/workload/holder",
		"internal/workload/workloadkeys", "internal/workload/keyroot", "kds/client",
		"internal/buildmatch", "internal/workload", "internal/workload/admission",
	}
	trustedBy = map[string][]string{
		"cmd/clavigerd": {
			"cmd/internal/kdsd", "cmd/internal/manage", "cmd/internal/manageapi", "cmd/internal/timeservers",
			"internal/ceremony", "internal/prune", "internal/readiness",
			"kds", "kds/evidence", "kds/httpapi", "kds/internal/authority",
			"kds/internal/rootsecrets", "kds/node", "kds/node/internal/", "kds/state",
			"raftstore", "raftstore/archive/file", "raftstore/archive/remote", "raftstore/history",
		},
		"cmd/claviger-fn": append([]string{
			"cmd/internal/manageapi", "cmd/internal/fnd", "cmd/internal/manage", "cmd/internal/timeservers",
			"enclave/functions", "enclave/functions/", "enclave/mail", "enclave/persist",
			"enclave/persist/internal/", "enclave/persist/postgres", "internal/backup",
			"internal/workload/outage", "internal/python", "internal/readiness", "internal/workload/stores",
			"enclave/internal/fairqueue",
		}, trustedByHolders...),
		"cmd/claviger-guest": append([]string{
			"cmd/internal/agent", "cmd/internal/agent/", "cmd/internal/guest", "cmd/internal/luks",
			"cmd/internal/userinput", "cmd/internal/guest/gramine", "internal/vsock",
			"cmd/internal/container", "cmd/internal/container/launcher",
			"cmd/internal/container/logapi", "cmd/internal/container/logserver", "cmd/internal/manageapi",
			"internal/workload/blobs", "internal/sealing", "internal/keypair",
		}, trustedByHolders...),
	}
)

func TestDaemonsLinkOnlyTheirLists(t *testing.T) {
	t.Parallel()
	for daemon, own := range trustedBy {
		list := exec.CommandContext(t.Context(), "go", "list", "-deps", "./"+daemon)
		list.Dir, list.Stderr = harness.Checkout(), os.Stderr
		out, err := list.Output()
		if err != nil || !strings.Contains(string(out), repo.Module+"/attest\n") {
			t.Fatalf("go list -deps ./%s: %v", daemon, err)
		}
		allowed := slices.Concat(trustedByAll, ground, own, []string{daemon})
		for dep := range strings.FieldsSeq(string(out)) {
			name, ours := strings.CutPrefix(dep, repo.Module+"/")
			coversPackage := func(entry string) bool {
				return entry == name || (strings.HasSuffix(entry, "/") && strings.HasPrefix(name, entry))
			}
			if ours && !slices.ContainsFunc(allowed, coversPackage) {
				t.Errorf("%s links %s, which is not on its list", daemon, name)
			}
			if daemon == "cmd/claviger-guest" && strings.Contains(dep, "prometheus") {
				t.Errorf("%s has no metrics, and links %s", daemon, dep)
			}
		}
	}
}

// Compose files and registries are handled on the user's machine, so no other program or library has to trust their parsers.
func TestOnlyTheCommandLineLinksComposeAndRegistryClients(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	list := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.ImportPath}} {{.Deps}}", "./...")
	list.Dir = harness.Checkout()
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, library := range []string{"github.com/compose-spec/compose-go/", "github.com/google/go-containerregistry/"} {
		var users []string
		for line := range strings.Lines(string(out)) {
			name, deps, _ := strings.Cut(strings.TrimPrefix(line, repo.Module+"/"), " ")
			if name == "internal/testing/imagetest" {
				continue // the registry for tests; a program or library that imported it would be listed itself
			}
			if strings.Contains(deps, library) && !strings.HasPrefix(name, "cmd/claviger/internal/") {
				users = append(users, name)
			}
		}
		if !slices.Equal(users, []string{"cmd/claviger"}) {
			t.Errorf("%s is linked by %q, want only cmd/claviger", library, users)
		}
	}
}

// A node that resumes its epoch trusts its disk, which the host could have rolled back. So that code must be linked only into claviger, for
// 'claviger dev'.
func TestDaemonsCannotResumeAnEpoch(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for program, want := range map[string]bool{"claviger": true, "clavigerd": false, "clavigerd-sim": false} {
		code, err := os.ReadFile(harness.Command(t, program))
		for _, function := range []string{"raftstore.ResumeUnsafe", "kds/node.resumeEpoch"} {
			if has := bytes.Contains(code, []byte(repo.Module+"/"+function)); err != nil || has != want {
				t.Errorf("%s contains %s: %t, want %t (read error: %v)", program, function, has, want, err)
			}
		}
	}
}

// The key node must not execute templates. If reachable code looks up methods by name, as text/template does, the linker keeps all exported
// methods, including unused ones. claviger does execute templates, which shows that the search works.
func TestKeyNodeExecutesNoTemplates(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for program, want := range map[string]bool{"claviger": true, "clavigerd": false} {
		code, err := os.ReadFile(harness.Command(t, program))
		if has := bytes.Contains(code, []byte("text/template.(*state).evalField")); err != nil || has != want {
			t.Errorf("%s can execute templates: %t, want %t (read error: %v); go build -ldflags=-dumpdep shows the caller", program, has, want, err)
		}
	}
}
