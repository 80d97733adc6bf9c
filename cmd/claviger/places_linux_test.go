package main

import (
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	stepBlock      = regexp.MustCompile("(?s)```(?:sh|yaml)\n(.*?)```")
	stepComment    = regexp.MustCompile(` +# .*`)
	hereConstraint = regexp.MustCompile(`(?m)^(?:constraint +|In the node policy:\n)((?:SNP|TD|NITROTPM):.*)$`)
	hereAllow      = regexp.MustCompile(`In a policy:\n((?:.+\n)+)`)
	toldCluster    = regexp.MustCompile(`(?m)^cluster.*\b([0-9a-f]{64})\b`)
)

// TestFirstKeyOnEachPlatform follows docs/how-to/other-platforms.md on a fake of each platform. The programs run their code for real
// hardware. Only the root of trust and the addresses differ from the page. With -v the test prints the transcripts.
func TestFirstKeyOnEachPlatform(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("SKIPPED: ssh-keygen is not installed")
	}
	page, err := os.ReadFile("../../docs/how-to/other-platforms.md")
	if err != nil {
		t.Fatal(err)
	}
	var blocks []string
	for _, found := range stepBlock.FindAllStringSubmatch(string(page), -1) {
		blocks = append(blocks, strings.TrimSpace(stepComment.ReplaceAllString(found[1], "")))
	}
	if len(blocks) != 7 {
		t.Fatalf("the page has %d code blocks, want 7", len(blocks))
	}
	for place := range fakePlaces {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			firstKey(t, place, blocks)
		})
	}
}

// obtainFirstKey runs the page's code blocks. It bootstraps a key node on the first machine, and requests a key from the second.
func firstKey(t *testing.T, place string, blocks []string) {
	look := blocks[0]
	found := blocks[1]
	start := blocks[2]
	approve := blocks[3]
	letIn := blocks[4]
	guestFile := blocks[5]
	ask := blocks[6]
	fake, nodePlace := fakePlaces[place], place
	if fake.provider != "" {
		nodePlace = "c3-and-xeon"
	}
	first, second := newFakeUser(t, nodePlace, "first"), newFakeUser(t, place, "second")
	world, service := fakeWorld(t, first, second)
	defer func() {
		t.Logf("first machine:\n%s\nsecond machine:\n%s", first.transcript.String(), second.transcript.String())
	}()
	// The page's files and commands fetch collateral from the vendors. Redirect them to the fake service.
	const collateral = "collateral: {dir: collateral}"
	redirected := func(file string) string {
		if !strings.Contains(file, collateral) {
			t.Fatalf("no %q in %s", collateral, file)
		}
		return strings.Replace(file, collateral, fmt.Sprintf("collateral: {dir: collateral, url: %q, amd_url: %[1]q}", service), 1)
	}

	if fake.kernelHashes {
		look += " --kernel-hashes"
	}
	look += " --collateral cache --url " + service + " --amd-url " + service
	ofFirst, ofSecond := first.types(0, first.on(look)), second.types(0, second.on(look))
	if noNodes := fake.provider != ""; hereConstraint.MatchString(ofSecond) == noNodes || strings.Contains(ofSecond, "cannot run here") != noNodes {
		t.Errorf("'claviger here' is wrong about key nodes; want them ruled out: %t\n%s", noNodes, ofSecond)
	}
	if strings.Contains(ofSecond, "Milan") != fake.milan {
		t.Errorf("'claviger here' is wrong about Milan; want a warning: %t\n%s", fake.milan, ofSecond)
	}

	found = strings.NewReplacer("ADDRESS", "127.0.0.1", "CONSTRAINT", first.reads(hereConstraint, ofFirst)).Replace(found)
	for line := range strings.SplitSeq(found, "\n") {
		first.types(0, line)
	}
	const nodeFile, clusterFile = "first/a/node.yaml", "first/a/cluster.json"
	written, err := os.ReadFile(first.path(nodeFile))
	if err != nil {
		t.Fatal(err)
	}
	ports := unusedPorts(t, 3)
	first.save(nodeFile, strings.NewReplacer(
		":7101", fmt.Sprint(":", ports[0]), ":7201", fmt.Sprint(":", ports[1]), ":7301", fmt.Sprint(":", ports[2]),
	).Replace(redirected(string(written))))

	node := first.begins(first.on(start), "genesis-statement.json")
	defer func() {
		if t.Failed() {
			t.Log(node.Output())
		}
	}()
	first.save("root.pem", certificatePEM(world.PKI().RootCertificate()))
	read, sign, _ := strings.Cut(approve, "\n")
	id := first.reads(toldCluster, first.types(0, read+" --root root.pem"))
	first.types(0, strings.Replace(sign, "CLUSTER-ID", id, 1)+" --root root.pem")
	first.await(clusterFile)

	first.save("allow.yaml", second.reads(hereAllow, ofSecond))
	var printed string
	for line := range strings.SplitSeq(letIn, "\n") {
		printed = first.types(0, line)
	}
	guestFile = strings.Replace(guestFile, "POLICY:<id>", policyID.FindString(printed), 1)

	cluster, err := os.ReadFile(first.path(clusterFile))
	if err != nil {
		t.Fatal(err)
	}
	second.save("cluster.json", string(cluster))
	if fake.kind == enclave.SNP && !fake.certificates {
		second.save("guest.yaml", strings.Replace(guestFile, collateral, "", 1))
		if out := second.types(1, second.on(strings.Replace(ask, " -- ", " --timeout 1s -- ", 1))); !strings.Contains(out, "'collateral:'") {
			t.Errorf("without collateral, the error does not name the missing setting: %s", out)
		}
	}
	second.save("guest.yaml", redirected(guestFile))
	if out := second.types(0, second.on(ask)); !strings.HasSuffix("\n"+out, "\n32\n") {
		t.Errorf("the guest has printed %q, want the key's length, 32", out)
	}
}

// fakeUser has a shell on a fake VM.
type fakeUser struct {
	*developer
	place, machine string
}

func newFakeUser(t *testing.T, place, machine string) fakeUser {
	return fakeUser{&developer{recoverySite: &recoverySite{t: t, dir: t.TempDir()}}, place, machine}
}

// onFakeVM returns a command line that runs line on the user's fake VM.
func (u fakeUser) on(line string) string {
	return fmt.Sprintf("on-fake %s %s %s", u.place, u.machine, line)
}

func (u fakeUser) save(name, text string) {
	u.t.Helper()
	if err := os.WriteFile(u.path(name), []byte(text+"\n"), 0o600); err != nil {
		u.t.Fatal(err)
	}
}

// extractValue returns the first group of a pattern, which must occur in the output.
func (u fakeUser) reads(value *regexp.Regexp, out string) string {
	u.t.Helper()
	found := value.FindStringSubmatch(out)
	if found == nil {
		u.t.Fatalf("no %s in:\n%s", value, out)
	}
	return found[1]
}

// fakeWorld puts the users' VMs into one simulated world, and returns it with the URL of its collateral service.
func fakeWorld(t *testing.T, users ...fakeUser) (*sim.World, string) {
	t.Helper()
	file := users[0].path("world.json")
	world, err := sim.CreateWorld(file)
	if err != nil {
		t.Fatal(err)
	}
	var vms []*fakeVM
	for _, u := range users {
		vm, err := newFakeVM(world, u.place, u.machine)
		if err != nil {
			t.Fatal(err)
		}
		vms = append(vms, vm)
		u.env = []string{connect.SimVariable + "=" + file}
	}
	makers, err := fakeMakers(world, vms...)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(makers)
	t.Cleanup(server.Close)
	return world, server.URL
}
