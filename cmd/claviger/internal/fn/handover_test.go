package fn

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/enclave/functions"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// operatorClient signs statements as the cluster's operator, and submits them.
type operatorClient struct {
	f *functionHosts
	c *client.Client
}

func (f *functionHosts) connectOperator() *operatorClient {
	f.t.Helper()
	c, err := f.cluster.Client(nil)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = c.Close() })
	return &operatorClient{f, c}
}

func (o *operatorClient) submitStatement(body api.AdminBody) {
	t := o.f.t
	t.Helper()
	now, err := o.c.Cluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	raw, err := api.NewAdmin(now.ClusterID, now.Epoch, now.AdminSequence+1, body)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = o.c.Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, o.f.cluster.Operator)}); err != nil {
		t.Fatal(err)
	}
}

// createPolicy creates a policy that allows builds 1 and 2 of the function host.
func (o *operatorClient) createPolicy(name string) api.ID {
	t, approver := o.f.t, governtest.New(1)
	t.Helper()
	d := &govern.Document{Policy: name, Approvers: govern.Approvers{Threshold: 1, Keys: []string{approver.Text()}}}
	for _, version := range []string{"1", "2"} {
		image := simworld.RuntimeImage
		image.Version = version
		code := image.MREnclave()
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}})
	}
	d, err := d.Normal()
	if err != nil {
		t.Fatal(err)
	}
	text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: o.f.cluster.Pins.ClusterID, Document: d}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	reply, err := o.c.Govern(t.Context(), api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, approver)})
	if err != nil || !reply.Done {
		t.Fatalf("creating %s: %+v, %v", name, reply, err)
	}
	return reply.Policy
}

// startBuild starts a build of the function host on the directory files, configured with the given runtime constraint. Read the returned
// log only after the host has stopped.
func (f *functionHosts) startBuild(version, files, runtime string) (*simsite.FunctionHost, *bytes.Buffer) {
	f.t.Helper()
	log := new(bytes.Buffer)
	host, err := simsite.StartFunctionHost(f.t.Context(), f.cluster, "m", filepath.Join(f.dir, files), "", slog.New(slog.NewTextHandler(log, nil)), func(p *fnd.Params) {
		place, err := simworld.At(f.cluster.World, "m", false)
		if err != nil {
			f.t.Fatal(err)
		}
		image := simworld.RuntimeImage
		image.Version = version
		if p.Platform.Place, err = place.Launch(image); err != nil {
			f.t.Fatal(err)
		}
		p.Platform.Cluster, p.Runtime = f.cluster.File(), runtime
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.host = host
	return host, log
}

// backupManifest makes a backup of a running host, and returns its list of stores.
func (f *functionHosts) backupManifest(files string) []byte {
	f.t.Helper()
	var raw bytes.Buffer
	if err := backup.Fetch(f.t.Context(), filepath.Join(f.dir, files), "", backup.Request{}, &raw); err != nil {
		f.t.Fatal(err)
	}
	name := filepath.Join(f.t.TempDir(), "b")
	if err := os.WriteFile(name, raw.Bytes(), 0o600); err != nil {
		f.t.Fatal(err)
	}
	m, err := backup.ReadManifest(name)
	if err != nil {
		f.t.Fatal(err)
	}
	list, err := json.Marshal(m)
	if err != nil || len(m.Stores) != 1 {
		f.t.Fatalf("%d stores, %v", len(m.Stores), err)
	}
	return list
}

// Projects are handed over only to the policy that the operators have named. A malicious host cannot open a copy of the earlier files
// with its own policy, with another build, or with the old build after the handover.
func TestHandoverGoesOnlyToTheNamedPolicy(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := newFunctionHosts(t)
	own := simworld.RuntimeImage.Constraint()
	operator := f.connectOperator()
	operator.submitStatement(&api.Team{Name: "ops", Keys: [][]byte{governtest.New(1).Wire()}, Policies: 2})
	good, evil := operator.createPolicy("ops/good"), operator.createPolicy("ops/evil")
	host, _ := f.startBuild("1", "fn", "")
	if code, _, errs := runClaviger(t, f.env, "fn", "init", filepath.Join(f.dir, "pw"), "--host", host.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	f.runFn(0, "deploy")
	f.runFn(0, "call", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	whole := f.backupManifest("fn")
	f.stopHost(host)
	f.copyFiles("fn", "old")

	project := filepath.Join(f.dir, "pw", projectFile)
	written, err := os.ReadFile(project)
	if err != nil {
		t.Fatal(err)
	}
	// deployAndList deploys the project to the current host, and returns the stored sites, or the error if a failure is expected.
	deployAndList := func(want int) string {
		t.Helper()
		now := strings.NewReplacer(own, f.host.Constraint, host.URL, f.host.URL).Replace(string(written))
		if err := os.WriteFile(project, []byte(now), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, errs := f.runFn(want, "deploy"); want != 0 {
			return errs
		}
		out, _ := f.runFn(0, "call", "list", `"my long token"`)
		return out
	}
	attack := func(what, version, runtime string) {
		t.Helper()
		f.copyFiles("old", what)
		h, _ := f.startBuild(version, what, runtime)
		if errs := deployAndList(1); !strings.Contains(errs, string(fnclient.CodeStorage)) {
			t.Errorf("deploy with %s: got %q, want a storage error", what, errs)
		}
		f.stopHost(h)
	}
	operator.submitStatement(&api.RegistersConfirmation{Constraint: own, Name: functions.HeirRegister, Accept: good})
	attack("a policy of the host's", "1", "POLICY:"+evil.String())
	attack("another build", "2", "")

	// Make the files look like a restored backup of this build, with no changes since.
	if err := os.WriteFile(filepath.Join(f.dir, "fn", backup.ListName), whole, 0o600); err != nil {
		t.Fatal(err)
	}
	h, log := f.startBuild("1", "fn", "")
	f.stopHost(h)
	if h.Constraint != "POLICY:"+good.String() || !strings.Contains(log.String(), "moved=1") {
		t.Errorf("the old build runs as %s; want the operators' policy, and one project handed over: %s", h.Constraint, log)
	}
	h, _ = f.startBuild("2", "fn", "")
	if got := deployAndList(0); got != "[\"example.org\"]\n" {
		t.Errorf("the next build lists %q, want example.org", got)
	}
	f.stopHost(h)
	attack("the old build with its old files", "1", "")
}
