package main

import (
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// A function host is backed up while it serves. Its machine is lost, and the approvers accept the backup on another one.
// The expected transcript is testdata/backuplife.txt.
func TestFunctionHostIsRestoredFromBackup(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	d := newFunctionHostOperator(t)
	write := func(name, text string) {
		if err := os.WriteFile(d.pathOf(name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("fn.yaml", hostFile)
	host, _ := d.startFunctionHost()
	advised := advisedCommand.FindAllString(host.Output(), -1)
	if len(advised) != 3 {
		t.Fatalf("the host advises %q, want three commands: write a policy, create it, and hand the projects to it", advised)
	}
	host.End(syscall.SIGINT)
	for _, who := range []string{"alice", "bob"} {
		d.runShell(0, "ssh-keygen -q -t ed25519 -N '' -C "+who+" -f "+who)
	}
	d.runShell(0, "claviger cluster team ops --member alice.pub --key claviger-dev/dev-operator.key")
	d.runShell(0, strings.NewReplacer("TEAM", "ops", "--approver KEY.pub", "--approver alice.pub --approver bob.pub --threshold 2").Replace(advised[0]))
	id := policyID.FindStringSubmatch(d.runShell(0, strings.ReplaceAll(advised[1], "KEY", "alice")))
	if id == nil {
		t.Fatal("the command that creates the policy has not printed its id")
	}
	write("fn.yaml", hostFile+"runtime: POLICY:"+id[1]+"\n")
	d.transcript.Reset()

	d.recordComment("A function host with two projects. Two approvers of the policy ops/functions decide about its data.")
	host, url := d.startFunctionHost()
	for _, project := range []string{"pw", "other"} {
		d.runUnrecorded(0, "fn", "init", project, "--host", url)
		if out, err := d.shellCommand("sed -i 's/^runtime: .*/runtime: POLICY:" + id[1] + "/' " + project + "/project.yaml").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		d.runShell(0, "claviger fn deploy --dir "+project)
	}
	d.runShell(0, `claviger fn call --dir pw add '"my long token"' '"example.org"' '"ada"' '"hunter2"'`)

	d.recordComment("A backup while it serves.")
	d.runShell(0, "claviger backup create data monday.backup")
	d.runShell(0, "claviger backup check monday.backup")
	d.runShell(0, `claviger fn call --dir pw add '"my long token"' '"example.com"' '"ada"' '"hunter3"'`)
	d.runShell(2, "claviger backup create data monday.backup")

	d.recordComment("The machine is lost, and with it the last call. The backup is all that there is.")
	host.End(syscall.SIGINT)
	if err := os.Rename(d.pathOf("data"), d.pathOf("lost")); err != nil {
		t.Fatal(err)
	}
	d.runShell(1, "claviger backup create lost tuesday.backup")
	restored := d.runShell(0, "claviger backup restore monday.backup data")
	accept := ""
	for line := range strings.Lines(restored) {
		if strings.Contains(line, "--accept-all") {
			accept = strings.TrimSpace(line)
		}
	}
	d.runShell(0, "sed -i 's/machine: fn-1/machine: fn-2/' fn.yaml")
	host = d.startShell("claviger-fn-sim fn.yaml", "waiting for approval")
	for line := range strings.Lines(host.Output()) {
		if strings.Contains(line, "waiting for approval") {
			d.transcript.WriteString(line)
		}
	}

	d.recordComment("The approvers read what is lost, and sign. The host resumes automatically.")
	d.runShell(0, accept)
	for _, step := range []struct { // Alice signs offline. Her second signature below changes nothing.
		line, says string
	}{
		{accept + " --out accept.json", "claviger policy submit accept.json accept.json.sig --journal KEY.journal --accept-all BACKUP"},
		{"ssh-keygen -Y sign -n claviger-v1 -f alice accept.json", ""},
		{"claviger policy submit accept.json accept.json.sig", "specify the same one with --accept-all"},
		{"claviger policy submit accept.json accept.json.sig --accept-all data/backup.json", "Approvals still needed: 1"},
	} {
		if out, _ := d.shellCommand(step.line).CombinedOutput(); !strings.Contains(string(out), step.says) {
			t.Errorf("the output of %s lacks %q: %s", step.line, step.says, out)
		}
	}
	d.runShell(0, accept+" --key alice")
	if strings.Contains(host.Output(), "msg=ready") {
		t.Error("the host serves before all have signed")
	}
	d.runShell(0, accept+" --key bob")
	d.waitUntil("the host to serve", func() bool { return hostReady.MatchString(host.Output()) })
	url = "http://" + hostReady.FindStringSubmatch(host.Output())[1]
	d.runShell(0, "sed -i 's,^host: .*,host: "+url+",' pw/project.yaml")

	d.recordComment("The project serves again. Whoever has seen newer data is told.")
	d.runShell(1, `claviger fn call --dir pw list '"my long token"'`)
	if got := d.runShell(0, `claviger fn call --dir pw --accept-older-state-unsafe list '"my long token"'`); !strings.HasSuffix(got, "[\"example.org\"]\n") {
		t.Errorf("the restored project lists %s, want only example.org", got)
	}
	host.End(syscall.SIGINT)
	d.checkTranscript("testdata/backuplife.txt")
}

// Two signatures accept a backup with thousands of stores, up to the maximum, on a cluster of three processes.
func TestOneStatementAcceptsAllStores(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	s := newRecoverySite(t)
	for _, name := range []string{"alice", "bob", "carol"} {
		s.runRecorded(0, "cluster", "operator-key", "--out", name+".key")
	}
	s.bootstrapWith("b", "c")
	d := &developer{recoverySite: s, env: []string{connect.SimVariable + "=world.json"}}
	const on = " --cluster cluster.json"
	wantOutput := func(code int, line, want string) {
		t.Helper()
		if got := d.runShell(code, line+on); !strings.Contains(got, want) {
			t.Errorf("the output of %s lacks %q: %s", line, want, got[max(0, len(got)-1000):])
		}
	}

	d.writeSignedBackup(sim.App("orders").Constraint(), 2000)
	wantOutput(0, "claviger cluster registers --accept-all backup.json --key alice.key --out signed.json", "in total, 2000 stores")
	wantOutput(0, "claviger cluster registers --accept-all backup.json --key bob.key --with signed.json", "The cluster has accepted it")
	wantOutput(2, "claviger cluster registers --accept-all backup.json", "nothing to accept")

	s.generateSSHKeys("frank", "erin")
	d.runShell(0, "claviger cluster team acme --member erin.pub --key alice.key --key bob.key"+on)
	d.runShell(0, "claviger sim quote --machine builder --image orders --out build.bin")
	d.runShell(0, "claviger policy new acme/orders --approver erin.pub --approver frank.pub --threshold 2 --from-quote build.bin >orders.yaml")
	d.writeSignedBackup("POLICY:"+policyID.FindStringSubmatch(d.runShell(0, "claviger policy propose orders.yaml --key erin"+on))[1], api.MaxLongList)
	wantOutput(0, "claviger policy registers acme/orders --accept-all backup.json --key erin", "Approvals still needed: 1")
	wantOutput(0, "claviger policy registers acme/orders --accept-all backup.json --key frank", "The change has been applied")
	wantOutput(0, "claviger policy registers acme/orders", fmt.Sprintf("%d of %d", api.MaxLongList, api.MaxLongList))
}

// writeSignedBackup writes the manifest of a backup with this number of stores, signed as the app "orders" would.
func (d *developer) writeSignedBackup(constraint string, stores int) {
	d.t.Helper()
	check := func(err error) {
		d.t.Helper()
		if err != nil {
			d.t.Fatal(err)
		}
	}
	id, err := api.ParseID(d.clusterID())
	check(err)
	m := &backup.Manifest{App: "orders", Cluster: id, Constraint: constraint, Moment: time.Now()}
	for i := range stores {
		name := fmt.Sprint("s", i)
		m.Stores = append(m.Stores, backup.Store{Name: name, Register: m.RegisterPrefix() + name, Version: 1, State: api.RegisterName(name), Bytes: 1})
	}
	var key derivedKey
	check(json.Unmarshal([]byte(d.runForStdout("key", "derive", "--machine", "server", "--image", "orders", "--name", m.KeyName(), "--purpose", backup.KeyPurpose,
		"--policy", constraint, "--sim", "world.json", "--cluster", "cluster.json", "--json")), &key))
	seed, err := hex.DecodeString(key.Key)
	check(err)
	check(m.Sign(ed25519.NewKeyFromSeed(seed)))
	raw, err := json.Marshal(m)
	check(err)
	check(os.WriteFile(d.pathOf("backup.json"), raw, 0o600))
}
