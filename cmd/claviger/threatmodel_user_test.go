package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/policy"
)

// guideUser has the files and the simulated machines that the guides' commands need.
type guideUser struct {
	t         *testing.T
	dir, kind string
	env       []string
}

// measurements is the JSON of 'claviger measure' and 'claviger here'.
type measurements struct {
	Constraint string
	Registers  []struct{ Name string }
}

func newGuideUser(t *testing.T, platform string) *guideUser {
	u := &guideUser{t: t, dir: t.TempDir(), kind: simulatedKinds[platform]}
	u.env = []string{connect.SimVariable + "=" + u.pathOf("world.json")}
	if _, err := sim.CreateWorld(u.pathOf("world.json")); err != nil {
		t.Fatal(err)
	}
	kernel := readTestData(t, "boot/app.efi")
	partitionTable := "EFI PART" + strings.Repeat("\x00", 64) + "\x02\x00\x00\x00\x00\x00\x00\x00\x80\x00\x00\x00\x80\x00\x00\x00"
	firmware := string(firmwaretest.Image(true))
	disk := strings.Repeat("\x00", 512) + partitionTable + strings.Repeat("\x00", 40_000)
	for name, content := range map[string]string{
		"claviger.efi": string(firmwaretest.Program(
			firmwaretest.Section{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257 ####")},
			firmwaretest.Section{Name: ".cmdline", Data: []byte("quiet")},
			firmwaretest.Section{Name: ".linux", Data: []byte(kernel)},
		)),
		"vmlinuz": kernel, "initrd.img": "init", "claviger.raw": disk, "disk.raw": disk,
		"OVMF.fd": firmware, "OVMF.amdsev.fd": firmware, "google.fd": firmware,
		"CCEL":      string(firmwaretest.LogOfNewerFirmware([]byte(readTestData(t, "qemu-tdx.bin")))),
		"alice.pub": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIFhmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZm alice\n",
	} {
		clitest.Write(t, u.pathOf(name), content)
	}
	return u
}

func readTestData(t *testing.T, name string) string {
	return clitest.Read(t, "../../internal/measure/testdata/"+name)
}

func (u *guideUser) pathOf(name string) string { return filepath.Join(u.dir, name) }

// runJSON runs a command that must succeed, and decodes its JSON into result.
func (u *guideUser) runJSON(result any, args ...string) (stdout, stderr string) {
	u.t.Helper()
	code, stdout, stderr := runClaviger(u.t, u.env, append(args, "--json")...)
	if code != 0 {
		u.t.Fatalf("%q: exit code %d: %s", args, code, stderr)
	}
	if err := json.Unmarshal([]byte(stdout), result); err != nil {
		u.t.Fatal(err)
	}
	return stdout, stderr
}

// expandArguments splits a command of a guide, and puts the stand-ins in place of its files and variables.
func (u *guideUser) expandArguments(command string) (args []string) {
	for _, word := range shellWord.FindAllString(command, -1)[1:] {
		word = strings.Trim(word, `"`)
		file := u.pathOf(filepath.Base(word))
		_, err := os.Stat(file)
		switch {
		case word == "--json", strings.HasPrefix(word, ">"):
		case word == "$RTMR0", word == "VALUE":
			args = append(args, strings.Repeat("ab", 48))
		case word == "quote.bin":
			u.runJSON(new(any), "sim", "quote", "--machine", "own", "--image", "ubuntu", "--kind", u.kind, "--out", file)
			args = append(args, file)
		case err == nil, word == "here.json":
			args = append(args, file)
		default:
			args = append(args, word)
		}
	}
	return args
}

// computeMeasurements returns the measurements that a match of sourceOfMeasurements gives.
func (u *guideUser) computeMeasurements(command string) (m measurements) {
	if strings.HasPrefix(command, "C:") {
		return measurements{Constraint: "C:" + strings.Repeat("ab", 32)}
	}
	if strings.HasPrefix(command, "`") {
		command = "claviger measure claviger.efi " + strings.Trim(command, "` |")
	}
	args := u.expandArguments(command)
	if args[0] == "here" {
		args = append(args, "--machine", "own", "--image", "app", "--kind", u.kind)
	}
	u.runJSON(&m, args...)
	return m
}

// allowBuild puts a build into a policy, and returns its canonical constraint. 'policy new --allow' reads a build as 'policy allow' does.
func (u *guideUser) allowBuild(build string) string {
	document, warnings := u.runJSON(new(any), "policy", "new", "acme/shop", "--approver", u.pathOf("alice.pub"), "--allow", build)
	if warnings != "" {
		u.t.Errorf("the guide leads to a warning: %s", warnings)
	}
	for _, value := range regexp.MustCompile(`[0-9a-f]{64,}`).FindAllString(build, -1) {
		if !strings.Contains(document, value) {
			u.t.Errorf("the policy lacks %s of %s", value, build)
		}
	}
	c, err := policy.ParseConstraint(build)
	if err != nil {
		u.t.Fatal(err)
	}
	return c.String()
}

// initCluster runs a guide's 'cluster init' with one operator and one node, and returns the node policy.
func (u *guideUser) initCluster(command string, measured measurements) string {
	keys, _ := u.runJSON(new(any), "cluster", "operator-key", "--out", u.pathOf("alice.key"), "--share-key", u.pathOf("alice-share.key"))
	clitest.Write(u.t, u.pathOf("alice.txt"), keys)
	args := []string{"cluster", "init", u.pathOf("production"), "--operator", u.pathOf("alice.txt")}
	flags := strings.Fields(command)
	known := tokenNames(measured.Constraint)
	for _, r := range measured.Registers {
		known = append(known, r.Name)
	}
	if slices.Contains(flags, "--firmware") { // the simulator cannot endorse its current firmware, so the file of --expected pins it
		known = append(known, "TD")
	}
	if slices.Contains(flags, "--expected") {
		args = append(args, "--expected", u.saveSimulatedMeasurements(known))
	}
	if slices.Contains(flags, "--from-nodes") {
		args = append(args, "--from-nodes", "--node", u.startNode())
	} else {
		args = append(args, "--constraint", measured.Constraint, "--node", "kds-a.example")
	}
	var result struct {
		NodePolicy []string `json:"node_policy"`
		Warnings   []string
	}
	u.runJSON(&result, args...)
	line := result.NodePolicy[0]
	for _, name := range tokenNames(line) {
		isPinned := slices.Contains(known, name) && (slices.Contains(flags, "--expected") || slices.Contains(flags, "--constraint"))
		if name != "SEC" && !isPinned && !strings.Contains(strings.Join(result.Warnings, " "), name) {
			u.t.Errorf("%s comes from the machine, and %q does not say so", name, command)
		}
	}
	return line
}

// saveSimulatedMeasurements writes the simulated node's values of the measurements that a guide has computed for a real node.
func (u *guideUser) saveSimulatedMeasurements(names []string) (file string) {
	var node measurements
	u.runJSON(&node, "here", "--machine", "builder", "--image", "clavigerd", "--kind", u.kind, "--rtmr0")
	tokens := slices.DeleteFunc(strings.Fields(node.Constraint), func(token string) bool { return !slices.Contains(names, tokenNames(token)[0]) })
	file = u.pathOf("registers.json")
	clitest.Write(u.t, file, fmt.Sprintf(`{"constraint":%q}`, strings.Join(tokens, " ")))
	return file
}

// startNode returns the address of a simulated node that waits for its setup.
func (u *guideUser) startNode() string {
	env := append([]string{"CLAVIGER_MACHINE=a", "CLAVIGER_SIM_KIND=" + u.kind}, u.env...)
	return startWaitingNode(u.t, env)
}

// 'cluster init --expected' pins the registers of a file even if it has no constraint, as for Google Cloud. It must not do so for a boot
// that the host can imitate.
func TestClusterInitRefusesMeasurementsOfAnImitableBoot(t *testing.T) {
	t.Parallel()
	u := newGuideUser(t, onXeon)
	keys, _ := u.runJSON(new(any), "cluster", "operator-key", "--out", u.pathOf("alice.key"), "--share-key", u.pathOf("alice-share.key"))
	clitest.Write(t, u.pathOf("alice.txt"), keys)
	clitest.Write(t, u.pathOf("disk.log"), readTestData(t, "cos-113-tdx.bin"))
	node := u.startNode()
	for _, flags := range []string{"--rtmr0 VALUE", "--disk claviger.raw --machine-log disk.log --machine-memory 4096"} {
		measured, _ := u.runJSON(new(any), u.expandArguments("claviger measure claviger.efi --kind tdx --firmware OVMF.fd --old-firmware "+flags)...)
		clitest.Write(t, u.pathOf("registers.json"), measured)
		args := u.expandArguments("claviger cluster init --from-nodes --expected registers.json --operator alice.txt --node " + node)
		code, _, stderr := runClaviger(t, u.env, append(args, u.pathOf("production"))...)
		if code == 0 || !strings.Contains(stderr, "EDK2 2025.11") {
			t.Errorf("after measure %s: exit code %d, want a refusal that names the needed firmware: %s", flags, code, stderr)
		}
	}
}
