//go:build linux

package images

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// firstRunBlocks returns the shell blocks of docs/how-to/google.md, in their order.
func firstRunBlocks(t *testing.T) (blocks []string) {
	t.Helper()
	for _, block := range codeBlock.FindAllStringSubmatch(readPage(t, "how-to/google.md"), -1) {
		if block[1] == "sh" {
			blocks = append(blocks, block[2])
		}
	}
	return blocks
}

// TestFirstRunLeavesNoCommandOut: TestFirstRun runs the shell blocks. So the other blocks may have only Google's commands.
func TestFirstRunLeavesNoCommandOut(t *testing.T) {
	page := readPage(t, "how-to/google.md")
	for _, block := range codeBlock.FindAllStringSubmatch(page, -1) {
		for line := range strings.Lines(block[2]) {
			if block[1] != "sh" && (!strings.HasPrefix(line, "gcloud ") || strings.Contains(line, "--command")) {
				t.Errorf("no test runs %q", line)
			}
		}
	}
	blocks := firstRunBlocks(t)
	for _, inline := range regexp.MustCompile("`((?:claviger|deploy/)[^`]*)`").FindAllStringSubmatch(codeBlock.ReplaceAllString(page, ""), -1) {
		if !strings.Contains(strings.Join(blocks, ""), inline[1]) {
			t.Errorf("no test runs %q", inline[1])
		}
	}
	if last := blocks[len(blocks)-1]; !strings.HasPrefix(last, "claviger report ") {
		t.Errorf("the page ends with %q, and not with the report", last)
	}
}

// playedCloud stands in for gcloud, and keeps the shell's variables from one block to the next. The machine shop is a folder, in which
// the simulated twin of claviger-guest runs. The real one must read its file, and refuse only the simulated cluster.
//
// The page must ask for the endorsement of the nodes' MRTD. The simulator can endorse only its next firmware, so simulated.json pins that MRTD.
const playedCloud = `
[ ! -e variables ] || . ./variables
set -a
trap 'export -p >variables' EXIT
gcloud() {
  case "$1 $2 ${3-}" in
    'compute addresses describe') awk -v name="$4.example" '$2 == name { print $1 }' /etc/hosts ;;
    'compute instances create') echo "$4" >>instances ;;
    'storage cp gs://gce_tcb_integrity/'*) grep -qF "TD:$(basename "$3" .binarypb) " simulated.json && claviger sim firmware --announce "$4" ;;
    'compute scp '*) mkdir shop && cp "${@:3:$#-3}" shop ;;
    'compute ssh shop') (cd shop && eval "$5") ;;
  esac
}
sudo() {
  [ "${*:1:4}" = './claviger-guest run --config guest.yaml' ] &&
    [[ $(./claviger-guest --check guest.yaml 2>&1) = *'different roots of trust'*'here it is intel' ]] &&
    claviger run --machine shop --image ubuntu --cluster cluster.json "${@:5}"
}`

// TestFirstRun follows docs/how-to/google.md. The image that the page packs for Google boots up to its daemon's refusal. The nodes then get
// the image with the simulated daemon.
func TestFirstRun(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	t.Parallel()
	blocks := firstRunBlocks(t)
	if len(blocks) != 7 {
		t.Fatalf("the page has %d shell blocks, and this test knows 7", len(blocks))
	}
	build, project, machines, describe, sign, key, report := blocks[0], blocks[1], blocks[2], blocks[3], blocks[4], blocks[5], blocks[6]

	dist := buildAsThePageSays(s, build)
	output(t, exec.Command("cp", "-r", dist+"/linux-amd64", filepath.Dir(s.dir)))
	output(t, exec.Command("cp", dist+"/first-run/registers.json", s.dir))
	writeFile(t, filepath.Join(s.dir, "variables"), "PATH="+dist+"/linux-amd64:$PATH\n")
	bootWithoutTEE(s, dist)

	names := []string{"kds-a", "kds-b", "kds-c"}
	for _, name := range append(names, "shop") {
		s.address(name)
	}
	s.runAfter(playedCloud, project)
	s.runAfter(playedCloud, machines)
	if created := readFile(t, filepath.Join(s.dir, "instances")); created != "kds-a\nkds-b\nkds-c\nshop\n" {
		t.Fatalf("the page creates %q", created)
	}
	img := simulatedNode(t, "1")
	var nodes []*machine
	for _, name := range names {
		nodes = append(nodes, s.boot(hardware{name: name, image: img.raw, disks: []string{emptyDisk(t, dataDiskSize)}, nvme: true}))
	}
	for _, m := range nodes {
		m.waitFor(doorIsOpen)
	}

	s.pinSimulatedNode("simulated.json", "1")
	s.runAfter(playedCloud, strings.ReplaceAll(describe, "registers.json", "simulated.json"))
	id := find(t, s.runAfter(playedCloud+"\n"+typesYes, sign), clusterMatches)

	s.mustTry("mount -t tmpfs tmpfs /run") // of the site, for the key's file
	const keyHash = `([0-9a-f]{64})  /run/claviger/keys/db.key`
	_, lastCommand, _ := strings.Cut(key, "shop:\n")
	if first, again := find(t, s.runAfter(playedCloud, key), keyHash), find(t, s.runAfter(playedCloud, lastCommand), keyHash); first != again {
		t.Errorf("the key's hash is %s, and then %s", first, again)
	}
	checkReport(s, report, id)
}

// buildAsThePageSays runs the page's first block in a copy of the last commit, and returns its folder dist. The block needs Debian's
// packages, so it runs outside of the site.
func buildAsThePageSays(s *site, block string) string {
	t := s.t
	commit := strings.TrimSpace(output(t, exec.Command("git", "-C", checkout, "rev-parse", "HEAD")))
	folder := filepath.Join(keptFolder(t), "first-run")
	stamp := filepath.Join(folder, "built")
	if built, _ := os.ReadFile(stamp); string(built) != commit+block {
		check(t, os.RemoveAll(folder))
		check(t, os.Mkdir(folder, 0o755))
		cmd := exec.Command("bash", "-euo", "pipefail", "-c", `git -C "$1" archive HEAD | tar -x -C "$2"; cd "$2"; sudo() { "$@"; }`+"\n"+block, "-", checkout, folder)
		cmd.Env = append(os.Environ(), "CLAVIGER_IMAGE_TOOLS="+toolsFolder(t))
		began := time.Now()
		output(t, cmd)
		t.Logf("built the release and its image in %v", time.Since(began).Round(time.Second))
		writeFile(t, stamp, commit+block)
	}
	s.transcribe("$ %s", block)
	return filepath.Join(folder, "dist")
}

// bootWithoutTEE boots the archive for Google, on a disk of the size that the page asks for.
func bootWithoutTEE(s *site, dist string) {
	t, unpacked := s.t, s.t.TempDir()
	output(t, exec.Command("tar", "-C", unpacked, "-xzf", dist+"/first-run/node.tar.gz"))
	img := &image{raw: filepath.Join(unpacked, "disk.raw"), efi: dist + "/image/claviger.efi"}
	grown := copyFile(t, img.raw)
	check(t, os.Truncate(grown, 10<<30))
	m := s.boot(hardware{name: "real", image: grown, disks: []string{emptyDisk(t, dataDiskSize)}, nvme: true})
	m.reaches("clavigerd refuses a machine without a TEE", `no TEE was found`)
	m.cutPower()
	m.checkRegisters(img)
}

// checkReport runs the page's last command. The simulator makes its RTMRs up, so the report must find fault with them, and with nothing else.
func checkReport(s *site, command, clusterID string) {
	t := s.t
	s.runAfter(playedCloud, strings.TrimSpace(command)+" || [ $? = 1 ]")
	text := readFile(t, filepath.Join(s.dir, "report.json"))
	var report struct{ Failed []string }
	check(t, json.Unmarshal([]byte(text), &report))
	if len(report.Failed) == 0 || !strings.Contains(text, clusterID) {
		t.Errorf("the report lacks the wrong registers, or the cluster's id:\n%s", text)
	}
	for _, failure := range report.Failed {
		if !strings.Contains(failure, "RTMR") {
			t.Errorf("the report says: %s", failure)
		}
	}
}
