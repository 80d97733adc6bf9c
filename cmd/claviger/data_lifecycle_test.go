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

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/harness"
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
	shareKeys := map[string]*age.X25519Identity{}
	public := map[string]string{}
	s.recordComment("Operators make their keys, each on a machine of their own. Dave comes later.")
	for _, name := range []string{"alice", "bob", "carol", "dave"} {
		s.runRecorded(0, "cluster", "operator-key", "--out", name+".key")
		id, err := age.GenerateX25519Identity()
		if err != nil {
			t.Fatal(err)
		}
		if public[name], err = readOperatorFile(s.pathOf(name + ".key")); err != nil {
			t.Fatal(err)
		}
		shareKeys[name] = id
		if name != "dave" {
			s.recipients = append(s.recipients, id.Recipient().String())
		}
	}
	s.recordComment("Alice, Bob and Carol bootstrap a cluster of three nodes, two of them signing; the shares of its recovery key leave the enclave encrypted.")
	s.bootstrapWith("b", "c")
	clusterFlags := []string{"--sim", "world.json", "--cluster", "cluster.json"}
	run := func(code int, args ...string) string {
		t.Helper()
		return s.runRecorded(code, append(args, clusterFlags...)...)
	}

	s.recordComment("The app's team gets a policy: Erin and Frank say which builds have its keys.")
	s.generateSSHKeys("frank", "erin")
	run(0, "cluster", "team", "acme", "--member", "erin.pub", "--key", "alice.key", "--key", "bob.key")
	writePolicy := func(version string) {
		t.Helper()
		s.runUnrecorded(0, "sim", "quote", "--sim", "world.json", "--machine", "builder", "--image", "orders", "--image-version", version, "--out", "build.bin")
		s.recordCommand("claviger policy new acme/orders … --from-quote build.bin >orders.yaml    # build %s of the app", version)
		document := s.runUnrecorded(0, "policy", "new", "acme/orders", "--approver", "erin.pub", "--approver", "frank.pub", "--threshold", "2", "--from-quote", "build.bin")
		if err := os.WriteFile(s.pathOf("orders.yaml"), []byte(document), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	writePolicy("1")
	run(0, "policy", "propose", "orders.yaml", "--key", "erin")
	constraint := strings.TrimSpace(s.runForStdout(append([]string{"policy", "show", "acme/orders", "--constraint"}, clusterFlags...)...))
	derive := func(code int, machine, version string, more ...string) []byte {
		t.Helper()
		args := append([]string{"key", "derive", "--machine", machine, "--image", "orders", "--image-version", version, "--name", "db", "--purpose", "aes-256", "--policy", constraint}, more...)
		run(code, args...)
		if code != 0 {
			return nil
		}
		var d derivedKey
		if err := json.Unmarshal([]byte(s.runForStdout(append(append(args, clusterFlags...), "--json")...)), &d); err != nil {
			t.Fatal(err)
		}
		key, err := hex.DecodeString(d.Key)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	s.recordComment("Build 1 writes data on the laptop.")
	data := []byte("4 apples, 2 pears")
	sealed := encryptData(t, derive(0, "laptop", "1"), data)
	wantDecrypts := func(key []byte) {
		t.Helper()
		if got := decryptData(t, key, sealed); !bytes.Equal(got, data) {
			t.Errorf("decrypted data = %q, want %q", got, data)
		}
		s.recordComment("It reads the data.")
	}

	s.recordComment("Both approvers allow build 2 and revoke build 1. First they check who would lose access.")
	derive(1, "server", "2")
	writePolicy("2")
	run(0, "policy", "dry-run", "orders.yaml", "--key", "frank")
	proposed := run(0, "policy", "propose", "orders.yaml", "--key", "erin")
	run(0, "policy", "approve", "acme/orders", "--proposal", wordAfter(t, proposed, "--proposal"), "--key", "frank")
	wantDecrypts(derive(0, "server", "2"))
	derive(1, "laptop", "1")

	s.recordComment("The key is rotated: new data gets a new one, and old data keeps its own.")
	run(0, "key", "rotate", "acme/orders", "--key", "erin", "--key", "frank")
	if bytes.Equal(derive(0, "server", "2", "--key-version", "2"), derive(0, "server", "2", "--key-version", "1")) {
		t.Error("the rotation has not changed the key")
	}
	wantDecrypts(derive(0, "server", "2", "--key-version", "1"))

	s.recordComment("Dave takes Alice's place, and the operators get shares of a new recovery key.")
	change := []string{"cluster", "operators", "--remove", public["alice"][:8], "--add", public["dave"], "--key", "alice.key", "--key", "bob.key"}
	for _, name := range []string{"bob", "carol", "dave"} {
		change = append(change, "--recipient", public[name][:8]+"="+shareKeys[name].Recipient().String())
	}
	run(0, change...)
	for _, name := range []string{"carol", "dave"} {
		var files []string
		s.waitUntil("the new share of "+name, func() bool {
			files, _ = filepath.Glob(s.pathOf(fmt.Sprintf("data/b/shares-*/share-*-%.8s.age", public[name])))
			return len(files) == 1
		})
		s.recordCommand("age --decrypt -i %s-share.key -o %s.share %s", name, name, strings.TrimPrefix(files[0], s.dir+"/"))
		s.decryptShare(files[0], name+".share", shareKeys[name])
	}

	s.killNodes()
	s.recordComment("All nodes are lost at once. Only copies of their disks and the operators' shares remain.")
	s.writeConfig("a", "recovery: {archives: [data/a, data/b, data/c]}\n")
	s.recordCommand("clavigerd-sim --recover a.yaml")
	s.startNode("a", "--recover")
	request, report, id := "data/a/recovery/recovery-request.json", "data/a/recovery/recovery-report.json", s.clusterID()
	s.awaitFile(request)
	s.runRecorded(0, "cluster", "recover", "return", "--root", "root.pem", "--request", request, "--cluster-id", id, "--genesis-policy", "--share", "carol.share", "--share", "dave.share")
	s.awaitFile(report)
	approve := []string{"cluster", "recover", "approve", "--root", "root.pem", "--report", report, "--cluster-id", id, "--destroyed", "all"}
	reviewed := statementIn(t, s.runRecorded(0, approve...))
	s.runUnrecorded(1, append(approve, "--statement", reviewed, "--key", "alice.key", "--key", "bob.key")...) // Alice has left
	s.runRecorded(0, append(approve, "--statement", reviewed, "--key", "carol.key", "--key", "dave.key")...)
	s.awaitReady("a")
	s.recordLogLine("a", "RECOVERED")

	s.recordComment("No disk proves that it has the last revocation, so the policy is closed until both approvers have repaired it.")
	run(4, "repair", "--key", "erin")
	run(0, "repair", "--key", "frank")
	wantDecrypts(derive(0, "server", "2", "--key-version", "1", "--generation", "1", "--min-epoch", "2"))
	run(0, "policy", "show", "acme/orders", "--history")
	s.checkTranscript("testdata/life.txt")
}

// generateSSHKeys generates SSH keys that sort in the order of names, so that the transcript is the same in every run.
func (s *recoverySite) generateSSHKeys(names ...string) {
	s.t.Helper()
	var last []byte
	for _, name := range names {
		s.recordCommand("ssh-keygen -t ed25519 -f %s", name)
		for made := false; !made; {
			for _, file := range []string{name, name + ".pub"} {
				_ = os.Remove(s.pathOf(file))
			}
			if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", s.pathOf(name)).CombinedOutput(); err != nil {
				s.t.Fatalf("ssh-keygen: %v: %s", err, out)
			}
			key, err := files.ReadSSHKey(&cli.Streams{}, s.pathOf(name+".pub"))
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
func wordAfter(t *testing.T, text, before string) string {
	t.Helper()
	_, after, found := strings.Cut(text, before+" ")
	if !found {
		t.Fatalf("no %s in %s", before, text)
	}
	return strings.Fields(after)[0]
}

func newAEAD(t *testing.T, key []byte) cipher.AEAD {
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

func encryptData(t *testing.T, key, data []byte) []byte {
	t.Helper()
	return newAEAD(t, key).Seal(nil, nil, data, nil)
}

func decryptData(t *testing.T, key, sealed []byte) []byte {
	t.Helper()
	data, err := newAEAD(t, key).Open(nil, nil, sealed, nil)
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

// newFunctionHostOperator starts 'claviger dev', and returns a developer whose shell also has claviger-fn-sim.
func newFunctionHostOperator(t *testing.T) *developer {
	t.Helper()
	path := harness.CommandDir(t, "claviger-fn-sim") + string(os.PathListSeparator) + os.Getenv("PATH")
	d := &developer{
		recoverySite: &recoverySite{t: t, dir: t.TempDir()},
		env:          []string{"PATH=" + path, connect.SimVariable + "=claviger-dev/world.json"},
	}
	d.startShell("claviger dev --functions 127.0.0.1:0 --public 127.0.0.1:0", "Interrupt to stop")
	return d
}

// startFunctionHost starts a function host and returns where it serves. The transcript has the lines of its log that name commands or a policy.
func (d *developer) startFunctionHost() (p *processtest.Process, url string) {
	d.t.Helper()
	p = d.startShell("claviger-fn-sim fn.yaml", "msg=ready")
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
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("ssh-keygen is not installed")
	}
	d := newFunctionHostOperator(t)
	if err := os.WriteFile(d.pathOf("fn.yaml"), []byte(hostFile), 0o600); err != nil {
		t.Fatal(err)
	}

	d.recordComment("A function host whose configuration names no policy, and a project on it.")
	host, url := d.startFunctionHost()
	advised := advisedCommand.FindAllString(host.Output(), -1)
	if len(advised) != 3 {
		t.Fatalf("the host advises %q, want three commands: write a policy, create it, and hand the projects to it", advised)
	}
	d.runUnrecorded(0, "fn", "init", "pw", "--host", url)
	d.runShell(0, "claviger fn deploy --dir pw")
	d.runShell(0, `claviger fn call --dir pw add '"my long token"' '"example.org"' '"ada"' '"hunter2"'`)

	d.recordComment("The commands of its log, with the names of a team, its key and an operator's.")
	d.runShell(0, "ssh-keygen -q -t ed25519 -N '' -C alice -f alice")
	d.runShell(0, "claviger cluster team ops --member alice.pub --key claviger-dev/dev-operator.key")
	fill := strings.NewReplacer("TEAM", "ops", "KEY", "alice")
	d.runShell(0, fill.Replace(advised[0]))
	id := policyID.FindStringSubmatch(d.runShell(0, fill.Replace(advised[1])))
	if id == nil {
		t.Fatal("the command that creates the policy has not printed its id")
	}
	d.runShell(0, strings.NewReplacer("ID-OF-THE-POLICY", id[1], "KEY", "claviger-dev/dev-operator.key").Replace(advised[2]))
	host.End(syscall.SIGINT)
	host, _ = d.startFunctionHost()
	host.End(syscall.SIGINT)

	d.recordComment("The next build. The policy's approvers allow it, and it can read the projects.")
	d.runShell(0, `sed -i 's/machine: fn-1/&, image: "2"/' fn.yaml`)
	allow, _, _ := strings.Cut(d.wantRefusedStart("claviger-fn-sim fn.yaml"), " --key ")
	d.runShell(0, allow+" --key alice")
	_, url = d.startFunctionHost()

	d.recordComment("The project's owner accepts the policy.")
	d.runShell(0, "sed -i 's,^host: .*,host: "+url+",' pw/project.yaml")
	d.runShell(1, `claviger fn call --dir pw list '"my long token"'`)
	d.runShell(0, "sed -i 's/^runtime: .*/runtime: POLICY:"+id[1]+"/' pw/project.yaml")
	d.runShell(0, "claviger fn deploy --dir pw")
	if got := d.runShell(0, `claviger fn call --dir pw list '"my long token"'`); got != "[\"example.org\"]\n" {
		t.Errorf("the next build lists %s, want only example.org", got)
	}
	d.checkTranscript("testdata/hostlife.txt")
}
