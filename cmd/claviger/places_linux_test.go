package main

import (
	"encoding/pem"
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
	"github.com/claviger/claviger/internal/testing/fakevm"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	stepComment      = regexp.MustCompile(` +# .*`)
	hereConstraint   = regexp.MustCompile(`(?m)^(?:constraint +|In the node policy:\n)((?:SNP|TD|NITROTPM):.*)$`)
	hereAllow        = regexp.MustCompile(`In a policy:\n((?:.+\n)+)`)
	printedClusterID = regexp.MustCompile(`(?m)^cluster.*\b([0-9a-f]{64})\b`)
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
	for _, block := range markdowntest.Code(string(page), "sh", "yaml") {
		blocks = append(blocks, strings.TrimSpace(stepComment.ReplaceAllString(block, "")))
	}
	if len(blocks) != 7 {
		t.Fatalf("the page has %d code blocks, want 7", len(blocks))
	}
	for place := range fakevm.Platforms {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			obtainFirstKey(t, place, blocks)
		})
	}
}

// obtainFirstKey runs the page's code blocks. It bootstraps a key node on the first machine, and requests a key from the second.
func obtainFirstKey(t *testing.T, place string, blocks []string) {
	inspectMachine := blocks[0]
	initCluster := blocks[1]
	startNode := blocks[2]
	approve := blocks[3]
	allowGuest := blocks[4]
	guestFile := blocks[5]
	requestKey := blocks[6]
	fake, nodePlace := fakevm.Platforms[place], place
	if fake.Provider != "" {
		nodePlace = "c3-and-xeon"
	}
	first, second := newFakeUser(t, nodePlace, "first"), newFakeUser(t, place, "second")
	world, service := fakeWorld(t, first, second)
	defer func() {
		t.Logf("first machine:\n%s\nsecond machine:\n%s", first.transcript.String(), second.transcript.String())
	}()

	if fake.KernelHashes {
		inspectMachine += " --kernel-hashes"
	}
	inspectMachine += " --collateral cache --url " + service + " --amd-url " + service
	ofFirst, ofSecond := first.runShell(0, first.onFakeVM(inspectMachine)), second.runShell(0, second.onFakeVM(inspectMachine))
	if noNodes := fake.Provider != ""; hereConstraint.MatchString(ofSecond) == noNodes || strings.Contains(ofSecond, "cannot run here") != noNodes {
		t.Errorf("'claviger here' is wrong about key nodes; want them ruled out: %t\n%s", noNodes, ofSecond)
	}
	if strings.Contains(ofSecond, "Milan") != fake.Milan {
		t.Errorf("'claviger here' is wrong about Milan; want a warning: %t\n%s", fake.Milan, ofSecond)
	}

	initCluster = strings.NewReplacer("ADDRESS", "127.0.0.1", "CONSTRAINT", first.extractValue(hereConstraint, ofFirst)).Replace(initCluster)
	for line := range strings.SplitSeq(initCluster, "\n") {
		first.runShell(0, line)
	}
	const clusterFile = "first/a/cluster.json"
	first.redirectNodeFile(service)
	first.startShell(first.onFakeVM(startNode), "genesis-statement.json")
	first.writeFile("root.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: world.PKI().RootCertificate()})))
	read, sign, _ := strings.Cut(approve, "\n")
	id := first.extractValue(printedClusterID, first.runShell(0, read+" --root root.pem"))
	first.runShell(0, strings.Replace(sign, "CLUSTER-ID", id, 1)+" --root root.pem")
	first.awaitFile(clusterFile)

	first.writeFile("allow.yaml", second.extractValue(hereAllow, ofSecond))
	var printed string
	for line := range strings.SplitSeq(allowGuest, "\n") {
		printed = first.runShell(0, line)
	}
	guestFile = strings.Replace(guestFile, "POLICY:<id>", policyID.FindString(printed), 1)

	cluster, err := os.ReadFile(first.pathOf(clusterFile))
	if err != nil {
		t.Fatal(err)
	}
	second.writeFile("cluster.json", string(cluster))
	if fake.Kind == enclave.SNP && !fake.Certificates {
		second.writeFile("guest.yaml", strings.Replace(guestFile, defaultCollateral, "", 1))
		if out := second.runShell(1, second.onFakeVM(strings.Replace(requestKey, " -- ", " --timeout 1s -- ", 1))); !strings.Contains(out, "'collateral:'") {
			t.Errorf("without collateral, the error does not name the missing setting: %s", out)
		}
	}
	second.writeFile("guest.yaml", second.redirectCollateral(guestFile, service))
	if out := second.runShell(0, second.onFakeVM(requestKey)); !strings.HasSuffix("\n"+out, "\n32\n") {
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
func (u fakeUser) onFakeVM(line string) string {
	return fmt.Sprintf("on-fake %s %s %s", u.place, u.machine, line)
}

func (u fakeUser) writeFile(name, text string) {
	u.t.Helper()
	if err := os.WriteFile(u.pathOf(name), []byte(text+"\n"), 0o600); err != nil {
		u.t.Fatal(err)
	}
}

const defaultCollateral = "collateral: {dir: collateral}"

// redirectCollateral makes a configuration fetch collateral from the fake service instead of the vendors.
func (u fakeUser) redirectCollateral(file, service string) string {
	u.t.Helper()
	if !strings.Contains(file, defaultCollateral) {
		u.t.Fatalf("no %q in %s", defaultCollateral, file)
	}
	return strings.Replace(file, defaultCollateral, fmt.Sprintf("collateral: {dir: collateral, url: %q, amd_url: %[1]q}", service), 1)
}

// redirectNodeFile gives the node of the cluster "first" free ports, and the fake collateral service.
func (u fakeUser) redirectNodeFile(service string) {
	u.t.Helper()
	const nodeFile = "first/a/node.yaml"
	written, err := os.ReadFile(u.pathOf(nodeFile))
	if err != nil {
		u.t.Fatal(err)
	}
	ports := []int{harness.Port(u.t), harness.Port(u.t), harness.Port(u.t)}
	u.writeFile(nodeFile, strings.NewReplacer(
		":7101", fmt.Sprint(":", ports[0]), ":7201", fmt.Sprint(":", ports[1]), ":7301", fmt.Sprint(":", ports[2]),
	).Replace(u.redirectCollateral(string(written), service)))
}

// extractValue returns the first group of a pattern, which must occur in the output.
func (u fakeUser) extractValue(value *regexp.Regexp, out string) string {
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
	file := users[0].pathOf("world.json")
	world, err := sim.CreateWorld(file)
	if err != nil {
		t.Fatal(err)
	}
	var vms []*fakevm.VM
	for _, u := range users {
		vm, err := fakevm.New(world, u.place, u.machine)
		if err != nil {
			t.Fatal(err)
		}
		vms = append(vms, vm)
		u.env = []string{connect.SimVariable + "=" + file}
	}
	vendors, err := fakevm.VendorServices(world, vms...)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(vendors)
	t.Cleanup(server.Close)
	return world, server.URL
}
