package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file has the cluster of TestUpgradeFrom0140, as the users of that release have set it up.

// upgradedCommit has the programs and the manual of 0.14.0. It follows that release's commit, so its programs call themselves 0.15.0-dev.
const upgradedCommit = "6db7048e"

// The simulated images have the version oldImage with the programs of 0.14.0, and newImage with those of the checkout.
const (
	oldImage = "1"
	newImage = "2"
)

// upgradeWorkload is a TDX guest with the policy acme/IMAGE.
type upgradeWorkload struct {
	image, machine string
	version        string // of the image that runs
	isOutdated     bool   // the machine has overdue firmware
}

func (w upgradeWorkload) policy() string { return "acme/" + w.image }

func (w upgradeWorkload) flags() string {
	return fmt.Sprintf(" --kind tdx --machine %s --image %s --image-version %s --out-of-date-tcb=%t", w.machine, w.image, w.version, w.isOutdated)
}

func (w upgradeWorkload) inVersion(version string) upgradeWorkload {
	w.version = version
	return w
}

type upgradeSite struct {
	*pageReader
	programs  map[string]string // by version of the images: the folder with that release's commands
	oldSource string
	daemons   map[string]*processtest.Process // by name in cluster.yaml
	nodePorts int
	hostPort  int

	ledger  upgradeWorkload // encrypts a file with a key of 'claviger run', and has no policy at first
	notes   upgradeWorkload // has a disk, and a weak entry
	host    upgradeWorkload // the function host
	counter upgradeWorkload // has a state and an outdated machine, and a pipeline signs its policy

	ledgerKey string // flags of 'claviger run'
	volumeKey string
	count     int
	calls     int
}

func newUpgradeSite(t *testing.T) *upgradeSite {
	t.Helper()
	s := &upgradeSite{
		pageReader: &pageReader{userShell: &userShell{t: t, dir: t.TempDir()}},
		oldSource:  repo.ExtractRelease(t, upgradedCommit),
		daemons:    map[string]*processtest.Process{},
		nodePorts:  testcluster.ReservePorts(t),
		hostPort:   harness.Ports(t, 0, 1, 100),
		ledger:     upgradeWorkload{image: "ledger", machine: "server-1", version: oldImage},
		notes:      upgradeWorkload{image: "notes", machine: "server-1", version: oldImage},
		host:       upgradeWorkload{image: "claviger-fn", machine: "server-1", version: oldImage},
		counter:    upgradeWorkload{image: "counter", machine: "server-2", version: oldImage, isOutdated: true},
		ledgerKey:  " --key db=db.key,format=hex",
	}
	s.programs = map[string]string{oldImage: t.TempDir(), newImage: commandsOfThePages(t)}
	for _, name := range []string{"claviger", "clavigerd-sim", "claviger-fn-sim"} {
		built := harness.Command(t, repo.BuildExtracted(t, s.oldSource, upgradedCommit, name)[0])
		if err := os.Symlink(built, filepath.Join(s.programs[oldImage], name)); err != nil {
			t.Fatal(err)
		}
	}
	s.useCommandsOf(oldImage)
	return s
}

// useCommandsOf gives people and pipelines the commands of a release.
func (s *upgradeSite) useCommandsOf(version string) {
	s.env = append(readerEnvironment(s.programs[version]), "CLAVIGER_SIM="+filepath.Join(s.dir, "hardware/world.json"))
}

// commandIn returns a command line that runs in a workload, with the release that its image has.
func (s *upgradeSite) commandIn(w upgradeWorkload, command string) string {
	return s.programs[w.version] + "/claviger " + command + " --cluster production/cluster.json" + w.flags()
}

func (s *upgradeSite) find(pattern, text string) string {
	s.t.Helper()
	match := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(text)
	if match == nil {
		s.t.Fatalf("want text that matches %q, got:\n%s", pattern, text)
	}
	return match[len(match)-1]
}

// measure stands in for 'claviger measure', and returns its JSON.
func (s *upgradeSite) measure(w upgradeWorkload) string {
	s.t.Helper()
	s.runCommand(s.programs[newImage] + "/claviger here --json" + w.flags() + " >measured.json")
	return string(s.readFile("measured.json"))
}

func (s *upgradeSite) buildOf(w upgradeWorkload) string {
	s.t.Helper()
	return s.find(`"constraint": ?"(TD:\w+ RTMR0:\w+ RTMR1:\w+ RTMR2:\w+)`, s.measure(w))
}

func withoutRTMR0(build string) string {
	return regexp.MustCompile(` RTMR0:\w+`).ReplaceAllString(build, "")
}

func (s *upgradeSite) policyID(w upgradeWorkload) string {
	s.t.Helper()
	return s.find(`^POLICY:\w{64}$`, s.runCommand("claviger policy show --constraint "+w.policy()))
}

func (s *upgradeSite) editFile(name, pattern, replacement string) {
	s.t.Helper()
	text := string(s.readFile(name))
	s.writeFile(name, []byte(strings.Replace(text, s.find(pattern, text), replacement, 1)))
}

// boot starts a node or the function host on its disk. If it runs, it is shut down first.
func (s *upgradeSite) boot(name, version string) {
	s.t.Helper()
	if running := s.daemons[name]; running != nil {
		running.End(syscall.SIGTERM)
	}
	machine := "kds-" + name
	command := fmt.Sprintf("clavigerd-sim --door 127.0.0.1:%d", s.nodePorts+101+strings.Index("abc", name))
	if name == "fn" {
		machine = s.host.machine
		command = fmt.Sprintf("claviger-fn-sim --management 127.0.0.1:%d", s.hostPort+100)
		s.host.version = version
	}
	s.daemons[name] = s.startInBackground(fmt.Sprintf(
		"mkdir -p disks/%[1]s; CLAVIGER_MACHINE=%[2]s CLAVIGER_SIM_KIND=tdx CLAVIGER_SIM_IMAGE=%[3]s exec %[4]s/%[5]s --setup disks/%[1]s/config.yaml",
		name, machine, version, s.programs[version], command))
	harness.Await(s.t, s.daemons[name], "management API", "msg=ready", "msg=listening")
}

func (s *upgradeSite) bootstrap() {
	s.runCommand("claviger sim init hardware")
	nodes := ""
	for i, slot := range []string{"a", "b", "c"} {
		s.boot(slot, oldImage)
		nodes += fmt.Sprintf(" --node 127.0.0.1:%d", s.nodePorts+1+i)
	}
	s.runCommand(`set -e
		for name in alice bob; do claviger cluster operator-key --out $name.key --share-key $name-share.key >$name.txt; done
		for name in alice bob ci; do ssh-keygen -q -t ed25519 -N '' -C $name -f $name; done
		claviger here --machine builder --image clavigerd --kind tdx --json >registers.json
		claviger cluster init production --from-nodes --list-machines --expected registers.json --operator alice.txt --operator bob.txt --threshold 2` + nodes + `
		claviger cluster apply production --key alice.key --key bob.key --yes
		claviger cluster team acme --member alice.pub --cluster production --key alice.key --key bob.key`)
}

// createWorkloads gives each workload its policy and its first data.
func (s *upgradeSite) createWorkloads() {
	s.variables = "export CLAVIGER_CLUSTER=$PWD/production\n"
	defer func() { s.variables = "" }() // the page must set what it needs
	const newPolicy = "claviger policy new %s --approver alice.pub --approver bob.pub --threshold 2 --allow '%s' "
	const propose = ">first.yaml && claviger policy propose first.yaml --key alice"

	s.runCommand(s.commandIn(s.ledger, "run") + s.ledgerKey + " -- sh -c 'echo entries | " + cipherWith("db.key") + " >ledger.enc'")

	s.runCommand(fmt.Sprintf(newPolicy, s.notes.policy(), withoutRTMR0(s.buildOf(s.notes))) + propose)
	s.runCommand("truncate -s 20M disk.img && " + s.openDisk(s.notes, "--format-if-empty disk.img"))
	s.runCommand("printf rows | dd of=disk.img bs=1M seek=16 conv=notrunc status=none")
	s.volumeKey = string(s.readFile("disk.img.key"))

	s.runCommand(fmt.Sprintf(newPolicy, s.host.policy(), s.buildOf(s.host)) + propose)
	s.createFunctionHost()

	s.runCommand("mkdir policies && " + fmt.Sprintf(newPolicy, s.counter.policy(), s.buildOf(s.counter)) + "--approver ci.pub >policies/counter.yaml")
	s.runCommand("claviger policy apply policies --create --key alice")
	s.createPipeline()
	s.writeFile("counter.py", []byte(markdowntest.First(s.t, s.readOldFile("docs/tutorials/state.md"), "python")))
	s.checkData()
	s.runCommand("cp counter.state first.state")
}

func (s *upgradeSite) readOldFile(name string) string {
	return texttest.ReadFile(s.t, filepath.Join(s.oldSource, name))
}

func (s *upgradeSite) createFunctionHost() {
	s.boot("fn", oldImage)
	runtime := s.policyID(s.host)
	s.writeFile("production/functions.json", []byte(s.measure(s.host)))
	s.writeFile("production/cluster.yaml", fmt.Appendf(s.readFile("production/cluster.yaml"),
		"functions:\n  hosts: {fn: '127.0.0.1:%d'}\n  image: {registers: functions.json}\n  settings: {runtime: '%s', open_to_any_owner: true}\n", s.hostPort, runtime))
	s.runCommand("claviger cluster apply production --yes")
	s.runCommand(fmt.Sprintf("claviger fn init passwords --runtime %s --host http://127.0.0.1:%d", runtime, s.hostPort))
	s.runCommand("claviger fn deploy --dir passwords")
	s.runCommand("claviger fn call --dir passwords add 'my long token' site-0 ada password-0")
}

// createPipeline follows docs/how-to/automate.md of 0.14.0, in which the job has an approver's key.
func (s *upgradeSite) createPipeline() {
	s.writeFile("ci-job.sh", []byte(s.readOldFile("examples/automate/ci-job.sh")))
	s.runCommand(`set -e
		git init -q --bare origin.git; git init -q -b main; git remote add origin "$PWD/origin.git"
		git config user.name Alice; git config user.email alice@example.com
		git push -q origin "$(git commit-tree -m "Start the journal" "$(git mktree </dev/null)"):refs/heads/ci-journal"`)
	s.mergePolicies()
	s.runJob("^Deploying")
}

func (s *upgradeSite) mergePolicies() {
	s.runCommand("git add policies && git commit -qm 'Change the policy' && git push -q origin main")
}

func (s *upgradeSite) runJob(want string) {
	s.t.Helper()
	s.runCommand("CI_KEY=$(cat ci) sh ci-job.sh", want)
}

func cipherWith(keyFile string) string {
	return "openssl enc -aes-256-cbc -pbkdf2 -iter 1 -pass file:$CLAVIGER_KEYS/" + keyFile
}

func (s *upgradeSite) readLedger(w upgradeWorkload) string {
	return s.commandIn(w, "run") + s.ledgerKey + " -- sh -c '" + cipherWith("db.key") + " -d <ledger.enc'"
}

// openDisk returns the command of a guest's boot. With the stand-in for the device mapper, no sector is encrypted, a new disk has no
// integrity protection, and the volume key is in the file DISK.key. integration/images copies a disk of 0.14.0 on a real kernel.
func (s *upgradeSite) openDisk(w upgradeWorkload, args string) string {
	program := s.programs[oldImage] + "/claviger"
	if w.version == newImage {
		program = repo.ClavigerWithFakeMapper(s.t)
	}
	return fmt.Sprintf("PATH=%s:$PATH %s disk open --require-policy --policy %s%s %s data", repo.FakeMapperDir(), program, w.policy(), w.flags(), args)
}

func (s *upgradeSite) countOnce(w upgradeWorkload) string {
	return s.commandIn(w, "agent") + " --policy " + w.policy() + " -- python3 counter.py"
}

// checkData has each workload read its data. The state and the function project are written to as well.
func (s *upgradeSite) checkData() {
	s.t.Helper()
	s.runCommand(s.readLedger(s.ledger), "^entries$")

	s.runCommand("rm disk.img.key && "+s.openDisk(s.notes, "disk.img")+" && dd if=disk.img bs=4 skip=4M count=1 status=none", "^rows$")
	if string(s.readFile("disk.img.key")) != s.volumeKey {
		s.t.Error("the disk has opened with another volume key")
	}

	s.count++
	s.runCommand(s.countOnce(s.counter), fmt.Sprintf("^%d$", s.count))

	const call = "claviger fn call --dir passwords "
	s.runCommand(call+"get 'my long token' site-0", `"password-0"`)
	s.runCommand(fmt.Sprintf(call+"get 'my long token' site-%d", s.calls), fmt.Sprintf(`"password-%d"`, s.calls))
	s.calls++
	s.runCommand(fmt.Sprintf(call+"add 'my long token' site-%[1]d ada password-%[1]d", s.calls))
}
