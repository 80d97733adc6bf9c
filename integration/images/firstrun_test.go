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

	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// firstRunBlocks returns the shell blocks of docs/how-to/google.md, in their order.
func firstRunBlocks(t *testing.T) []string {
	t.Helper()
	return markdowntest.Code(readPage(t, "how-to/google.md"), "sh")
}

// Every command in the Google guide is tested. Tests run only its shell blocks, so the other blocks may contain only gcloud commands.
func TestFirstRunLeavesNoCommandOut(t *testing.T) {
	page := readPage(t, "how-to/google.md")
	prose := page
	for _, block := range markdowntest.Blocks(page) {
		prose = strings.Replace(prose, page[block.Start:block.End], "", 1)
		for line := range strings.Lines(block.Text) {
			if block.Language != "sh" && (!strings.HasPrefix(line, "gcloud ") || strings.Contains(line, "--command")) {
				t.Errorf("no test runs %q", line)
			}
		}
	}
	blocks := firstRunBlocks(t)
	for _, inline := range regexp.MustCompile("`((?:claviger|deploy/)[^`]*)`").FindAllStringSubmatch(prose, -1) {
		if !strings.Contains(strings.Join(blocks, ""), inline[1]) {
			t.Errorf("no test runs %q", inline[1])
		}
	}
	if last := blocks[len(blocks)-1]; !strings.HasPrefix(last, "claviger report ") {
		t.Errorf("the page ends with %q, and not with the report", last)
	}
}

// fakeGcloud stands in for gcloud, and keeps the shell's variables and functions from one block to the next.
//
// The page must ask for the endorsement of the nodes' MRTD. The simulator can endorse only its next firmware, so simulated.json pins that MRTD.
const fakeGcloud = `
[ ! -e variables ] || . ./variables
set -a
trap '{ export -p; declare -f; } >variables' EXIT
gcloud() {
  case "$1 $2 ${3-}" in
    'compute addresses describe') awk -v name="$4.example" '$2 == name { print $1 }' /etc/hosts ;;
    'compute instances create') echo "$4" >>instances ;;
    'storage cp gs://gce_tcb_integrity/'*) grep -qF "TD:$(basename "$3" .binarypb) " simulated.json && claviger sim firmware --announce "$4" ;;
  esac
}`

// TestFirstRun follows docs/how-to/google.md. The image that the page packs for Google boots until its daemon finds no TEE. The nodes then
// get the image with the simulated daemon. One of them has the devices of the TDX guide. The blocks for the guest run in
// integration/manual.TestGoogleGuide.
func TestFirstRun(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	t.Parallel()
	blocks := firstRunBlocks(t)
	build := blocks[0]
	project := blocks[1]
	machines := blocks[2]
	describe := blocks[3]
	sign := blocks[4]
	report := blocks[len(blocks)-1]

	dist := buildAsThePageSays(s, build)
	runOnHost(t, exec.Command("cp", dist+"/first-run/registers.json", s.dir))
	writeFile(t, filepath.Join(s.dir, "variables"), "PATH="+dist+"/linux-amd64:$PATH\n")
	bootWithoutTEE(s, dist)

	names := []string{"kds-a", "kds-b", "kds-c"}
	for _, name := range append(names, "notes") {
		s.addressOf(name)
	}
	s.runAfter(fakeGcloud, project)
	s.runAfter(fakeGcloud, machines)
	if created := readFile(t, filepath.Join(s.dir, "instances")); created != "kds-a\nkds-b\nkds-c\n" {
		t.Fatalf("the page creates the instances %q, want kds-a, kds-b and kds-c", created)
	}
	img := simulatedNode(t, "1")
	var nodes []*machine
	for _, name := range names {
		h := hardware{name: name, image: img.raw, disks: []string{emptyDisk(t, dataDiskSize)}, nvme: true}
		if name == "kds-c" {
			h.tdxKernel = img.efi
		}
		nodes = append(nodes, s.bootMachine(h))
	}
	for _, m := range nodes {
		m.waitFor(setupIsListening)
	}

	s.pinSimulatedNode("simulated.json", "1")
	s.runAfter(fakeGcloud, strings.ReplaceAll(describe, "registers.json", "simulated.json"))
	id := mustFind(t, s.runAfter(fakeGcloud+"\n"+typesYes, sign), clusterMatches)
	checkReport(s, report, id)
	nodes[2].stopAsTheTDXUnitDoes()
}

// buildAsThePageSays runs the page's first block in a copy of the last commit, and returns its folder dist. The block needs Debian's
// packages, so it runs outside of the site. The page's folder in the home directory becomes dist/first-run.
func buildAsThePageSays(s *site, block string) string {
	t := s.t
	commit := strings.TrimSpace(runOnHost(t, exec.Command("git", "-C", checkout, "rev-parse", "HEAD")))
	folder := filepath.Join(cacheFolder(t), "first-run")
	stamp := filepath.Join(folder, "built")
	if built, _ := os.ReadFile(stamp); string(built) != commit+block {
		must(t, os.RemoveAll(folder))
		must(t, os.Mkdir(folder, 0o755))
		script := strings.ReplaceAll(block, "~/first-run", "dist/first-run")
		cmd := exec.Command("bash", "-euo", "pipefail", "-c", `git -C "$1" archive HEAD | tar -x -C "$2"; cd "$2"; sudo() { "$@"; }`+"\n"+script, "-", checkout, folder)
		cmd.Env = append(os.Environ(), "CLAVIGER_IMAGE_TOOLS="+toolsFolder(t))
		began := time.Now()
		runOnHost(t, cmd)
		t.Logf("built the release and its image in %v", time.Since(began).Round(time.Second))
		writeFile(t, stamp, commit+block)
	}
	s.addToTranscript("$ %s", block)
	return filepath.Join(folder, "dist")
}

// bootWithoutTEE boots the archive for Google, on a disk of the size that the page asks for.
func bootWithoutTEE(s *site, dist string) {
	t, unpacked := s.t, s.t.TempDir()
	runOnHost(t, exec.Command("tar", "-C", unpacked, "-xzf", dist+"/first-run/node.tar.gz"))
	img := &image{raw: filepath.Join(unpacked, "disk.raw"), efi: dist + "/image/claviger.efi"}
	grown := copyFile(t, img.raw)
	must(t, os.Truncate(grown, 10<<30))
	m := s.bootMachine(hardware{name: "real", image: grown, disks: []string{emptyDisk(t, dataDiskSize)}, nvme: true})
	m.awaitState("clavigerd refuses a machine without a TEE", `no TEE was found`)
	m.cutPower()
	m.checkRegisters(img)
}

// checkReport runs the page's last command. The simulator's RTMRs do not match the image, so the report must list them as its only
// failures.
func checkReport(s *site, command, clusterID string) {
	t := s.t
	s.runAfter(fakeGcloud, strings.TrimSpace(command)+" || [ $? = 1 ]")
	text := readFile(t, filepath.Join(s.dir, "report.json"))
	var report struct{ Failed []string }
	must(t, json.Unmarshal([]byte(text), &report))
	if len(report.Failed) == 0 || !strings.Contains(text, clusterID) {
		t.Errorf("the report lacks the wrong registers, or the cluster's id:\n%s", text)
	}
	for _, failure := range report.Failed {
		if !strings.Contains(failure, "RTMR") {
			t.Errorf("the report has a failure that is not about an RTMR: %s", failure)
		}
	}
}
