package main

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"filippo.io/age"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// An app's data stays readable through an update of the app, a key rotation, a change of operators and the loss of every node.
// The cluster is bootstrapped as on hardware. The expected transcript is testdata/life.txt.
func TestDataAndClusterLifecycle(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	s := newRecoverySite(t)
	people := map[string]*age.X25519Identity{}
	public := map[string]string{}
	s.say("Operators make their keys, each on a machine of their own. Dave comes later.")
	for _, name := range []string{"alice", "bob", "carol", "dave"} {
		s.run(0, "cluster", "operator-key", "--out", name+".key")
		id, err := age.GenerateX25519Identity()
		if err != nil {
			t.Fatal(err)
		}
		if public[name], err = readOperatorFile(s.path(name + ".key")); err != nil {
			t.Fatal(err)
		}
		people[name] = id
		if name != "dave" {
			s.recipients = append(s.recipients, id.Recipient().String())
		}
	}
	s.say("Alice, Bob and Carol bootstrap a cluster of three nodes, two of them signing; the shares of its recovery key leave the enclave encrypted.")
	s.foundWith("b", "c")
	on := []string{"--sim", "world.json", "--cluster", "cluster.json"}
	run := func(code int, args ...string) string { t.Helper(); return s.run(code, append(args, on...)...) }

	s.say("The app's team gets a policy: Erin and Frank say which builds have its keys.")
	s.sshKeys("frank", "erin")
	run(0, "cluster", "team", "acme", "--member", "erin.pub", "--key", "alice.key", "--key", "bob.key")
	policyOf := func(version string) {
		t.Helper()
		s.quiet(0, "sim", "quote", "--sim", "world.json", "--machine", "builder", "--image", "orders", "--image-version", version, "--out", "build.bin")
		s.typed("claviger policy new acme/orders … --from-quote build.bin >orders.yaml    # build %s of the app", version)
		document := s.quiet(0, "policy", "new", "acme/orders", "--approver", "erin.pub", "--approver", "frank.pub", "--threshold", "2", "--from-quote", "build.bin")
		if err := os.WriteFile(s.path("orders.yaml"), []byte(document), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	policyOf("1")
	run(0, "policy", "propose", "orders.yaml", "--key", "erin")
	bound := strings.TrimSpace(s.answer(append([]string{"policy", "show", "acme/orders", "--constraint"}, on...)...))
	derive := func(code int, machine, version string, more ...string) []byte {
		t.Helper()
		args := append([]string{"key", "derive", "--machine", machine, "--image", "orders", "--image-version", version, "--name", "db", "--purpose", "aes-256", "--policy", bound}, more...)
		run(code, args...)
		if code != 0 {
			return nil
		}
		var d derived
		if err := json.Unmarshal([]byte(s.answer(append(append(args, on...), "--json")...)), &d); err != nil {
			t.Fatal(err)
		}
		key, err := hex.DecodeString(d.Key)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	s.say("Build 1 writes data on the laptop.")
	data := []byte("4 apples, 2 pears")
	sealed := encrypt(t, derive(0, "laptop", "1"), data)
	opens := func(key []byte) {
		t.Helper()
		if got := open(t, key, sealed); !bytes.Equal(got, data) {
			t.Errorf("decrypted data = %q, want %q", got, data)
		}
		s.say("It reads the data.")
	}

	s.say("Both approvers allow build 2 and revoke build 1. First they check who would lose access.")
	derive(1, "server", "2")
	policyOf("2")
	run(0, "policy", "dry-run", "orders.yaml", "--key", "frank")
	proposed := run(0, "policy", "propose", "orders.yaml", "--key", "erin")
	run(0, "policy", "approve", "acme/orders", "--proposal", fieldOf(t, proposed, "--proposal"), "--key", "frank")
	opens(derive(0, "server", "2"))
	derive(1, "laptop", "1")

	s.say("The key is rotated: new data gets a new one, and old data keeps its own.")
	run(0, "key", "rotate", "acme/orders", "--key", "erin", "--key", "frank")
	if bytes.Equal(derive(0, "server", "2"), derive(0, "server", "2", "--key-version", "1")) {
		t.Error("the rotation has not changed the key")
	}
	opens(derive(0, "server", "2", "--key-version", "1"))

	s.say("Dave takes Alice's place, and the operators get shares of a new recovery key.")
	change := []string{"cluster", "operators", "--remove", public["alice"][:8], "--add", public["dave"], "--key", "alice.key", "--key", "bob.key"}
	for _, name := range []string{"bob", "carol", "dave"} {
		change = append(change, "--recipient", public[name][:8]+"="+people[name].Recipient().String())
	}
	run(0, change...)
	for _, name := range []string{"carol", "dave"} {
		var files []string
		s.until("the new share of "+name, func() bool {
			files, _ = filepath.Glob(s.path(fmt.Sprintf("data/b/shares-*/share-*-%.8s.age", public[name])))
			return len(files) == 1
		})
		s.typed("age --decrypt -i %s-share.key -o %s.share %s", name, name, strings.TrimPrefix(files[0], s.dir+"/"))
		s.decrypt(files[0], name+".share", people[name])
	}

	s.kill()
	s.say("All nodes are lost at once. Only copies of their disks and the operators' shares remain.")
	s.config("a", "recovery: {archives: [data/a, data/b, data/c]}\n")
	s.typed("clavigerd-sim --recover a.yaml")
	s.start("a", "--recover")
	request, report, id := "data/a/recovery/recovery-request.json", "data/a/recovery/recovery-report.json", s.clusterID()
	s.await(request)
	s.run(0, "cluster", "recover", "return", "--root", "root.pem", "--request", request, "--cluster-id", id, "--genesis-policy", "--share", "carol.share", "--share", "dave.share")
	s.await(report)
	approve := []string{"cluster", "recover", "approve", "--root", "root.pem", "--report", report, "--cluster-id", id, "--destroyed", "all"}
	read := statementIn(t, s.run(0, approve...))
	s.quiet(1, append(approve, "--statement", read, "--key", "alice.key", "--key", "bob.key")...) // Alice has left
	s.run(0, append(approve, "--statement", read, "--key", "carol.key", "--key", "dave.key")...)
	s.ready("a")
	s.tell("a", "RECOVERED")
	opens(derive(0, "server", "2", "--key-version", "1", "--generation", "1", "--min-epoch", "2"))
	run(0, "policy", "show", "acme/orders", "--history")
	s.matches("testdata/life.txt")
}

// generateSSHKeys generates SSH keys that sort in the order of names, so that the transcript is the same in every run.
func (s *recoverySite) sshKeys(names ...string) {
	s.t.Helper()
	var last []byte
	for _, name := range names {
		s.typed("ssh-keygen -t ed25519 -f %s", name)
		for made := false; !made; {
			for _, file := range []string{name, name + ".pub"} {
				_ = os.Remove(s.path(file))
			}
			if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", s.path(name)).CombinedOutput(); err != nil {
				s.t.Fatalf("ssh-keygen: %v: %s", err, out)
			}
			key, err := cluster.ReadSSHKey(&cli.Streams{}, s.path(name+".pub"))
			if err != nil {
				s.t.Fatal(err)
			}
			// The first key must be in the lower half, so that a greater one is found quickly.
			made = bytes.Compare(last, key.Wire) < 0 && (len(last) > 0 || key.Wire[len(key.Wire)-32] < 0x80)
			if made {
				last = key.Wire
			}
		}
	}
}

// wordAfter returns the word that follows before in text.
func fieldOf(t *testing.T, text, before string) string {
	t.Helper()
	_, after, found := strings.Cut(text, before+" ")
	if !found {
		t.Fatalf("no %s in %s", before, text)
	}
	return strings.Fields(after)[0]
}

func sealer(t *testing.T, key []byte) cipher.AEAD {
	t.Helper()
	block, err := aes.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		t.Fatal(err)
	}
	return aead
}

func encrypt(t *testing.T, key, data []byte) []byte {
	t.Helper()
	return sealer(t, key).Seal(nil, nil, data, nil)
}

func open(t *testing.T, key, sealed []byte) []byte {
	t.Helper()
	data, err := sealer(t, key).Open(nil, nil, sealed, nil)
	if err != nil {
		t.Error(err)
	}
	return data
}

// hostFile is the configuration of a function host without a policy.
const hostFile = `listen: {api: 127.0.0.1:0, admin: 127.0.0.1:0}
data: data
cluster: claviger-dev/cluster.json
open_to_any_owner: true
sim: {world: claviger-dev/world.json, machine: fn-1}
`

var (
	hostReady = regexp.MustCompile(`msg=ready api=(\S+)`)
	policyID  = regexp.MustCompile(`POLICY:([0-9a-f]{64})`)
)

// runsHost starts a function host and returns where it serves. The transcript has the lines of its log that name commands or a policy.
func (d *developer) runsHost() (p *processtest.Process, url string) {
	d.t.Helper()
	p = d.begins("claviger-fn-sim fn.yaml", "msg=ready")
	for line := range strings.Lines(p.Output()) {
		if strings.Contains(line, "claviger policy") || strings.Contains(line, "to the policy") {
			d.transcript.WriteString(line)
		}
	}
	ready := hostReady.FindStringSubmatch(p.Output())
	if ready == nil {
		d.t.Fatalf("the function host does not start: %s", p.Output())
	}
	return p, "http://" + ready[1]
}

// The operators of a function host without a policy run the commands from its log. After that, its next build can read the projects.
// The expected transcript is testdata/hostlife.txt.
func TestFunctionHostKeepsProjectsAcrossBuilds(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	claviger, err := exec.LookPath("claviger")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	if out, err := exec.Command("go", "build", "-ldflags=-w", "-o", filepath.Dir(claviger), "../claviger-fn-sim").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	d := &developer{recoverySite: &recoverySite{t: t, dir: t.TempDir()}, env: []string{connect.SimVariable + "=claviger-dev/world.json"}}
	d.begins("claviger dev --functions 127.0.0.1:0 --public 127.0.0.1:0", "Interrupt to stop")
	if err := os.WriteFile(d.path("fn.yaml"), []byte(hostFile), 0o600); err != nil {
		t.Fatal(err)
	}

	d.say("A function host whose configuration names no policy, and a project on it.")
	host, url := d.runsHost()
	told := toldCommand.FindAllString(host.Output(), -1)
	if len(told) != 3 {
		t.Fatalf("the host advises %q, want three commands: write a policy, create it, and hand the projects to it", told)
	}
	d.quiet(0, "fn", "init", "pw", "--host", url)
	d.types(0, "claviger fn deploy --dir pw")
	d.types(0, `claviger fn call --dir pw add '"my long token"' '"example.org"' '"ada"' '"hunter2"'`)

	d.say("The commands of its log, with the names of a team, its key and an operator's.")
	d.types(0, "ssh-keygen -q -t ed25519 -N '' -C alice -f alice")
	d.types(0, "claviger cluster team ops --member alice.pub --key claviger-dev/dev-operator.key")
	fill := strings.NewReplacer("TEAM", "ops", "KEY", "alice")
	d.types(0, fill.Replace(told[0]))
	id := policyID.FindStringSubmatch(d.types(0, fill.Replace(told[1])))
	if id == nil {
		t.Fatal("the command that creates the policy has not printed its id")
	}
	d.types(0, strings.NewReplacer("ID-OF-THE-POLICY", id[1], "KEY", "claviger-dev/dev-operator.key").Replace(told[2]))
	host.End(syscall.SIGINT)
	host, _ = d.runsHost()
	host.End(syscall.SIGINT)

	d.say("The next build. The policy's approvers allow it, and it can read the projects.")
	d.types(0, `sed -i 's/machine: fn-1/&, image: "2"/' fn.yaml`)
	allow, _, _ := strings.Cut(d.refused("claviger-fn-sim fn.yaml"), " --key ")
	d.types(0, allow+" --key alice")
	_, url = d.runsHost()

	d.say("The project's owner accepts the policy.")
	d.types(0, "sed -i 's,^host: .*,host: "+url+",' pw/project.yaml")
	d.types(1, `claviger fn call --dir pw list '"my long token"'`)
	d.types(0, "sed -i 's/^runtime: .*/runtime: POLICY:"+id[1]+"/' pw/project.yaml")
	d.types(0, "claviger fn deploy --dir pw")
	if got := d.types(0, `claviger fn call --dir pw list '"my long token"'`); got != "[\"example.org\"]\n" {
		t.Errorf("the next build lists %s, want only example.org", got)
	}
	d.matches("testdata/hostlife.txt")
}
