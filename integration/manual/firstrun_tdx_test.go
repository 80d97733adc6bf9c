//go:build linux && amd64

package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/imagetest"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// The tests in this file run the shell blocks of the two guides for TDX against simulated nodes. They build no image and start no VM;
// integration/images does that. testdata/tdx-guides.sh and writeTDXStandIns replace programs such as gcloud and ssh with stand-ins, which
// append their command lines to the file "calls".

// The Google Cloud guide puts the nodes into three zones, keeps the data disk across an update, and turns off each VM's virtual TPM.
func TestGoogleGuide(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	u := followTDXGuide(t, "docs/how-to/google.md")
	u.runUncounted("cat first-run/notes/image.conf", `^disk = /dev/disk/by-id/google-data$`)
	const keptDisk = ` --disk name=notes-data,device-name=data,auto-delete=no --address notes `
	u.runUncounted("cat calls",
		`create kds-a --zone \S+-a .*\n.*create kds-b --zone \S+-b .*\n.*create kds-c --zone \S+-c `,
		`instances create notes --image notes-1`+keptDisk+`.*\ncurl `,
		`images create notes-2 .*\n.*instances delete notes .*\n.*instances create notes --image notes-2`+keptDisk+`.*\ncurl `,
		`snapshots create monday --source-disk notes-data `,
		`create reference --image notes-2 --tags isolated .*source-snapshot=monday.*\n.*\ncurl .* --connect-to ::10.71.0.14:8443\n`,
		`disks create notes-restored --source-snapshot monday .*\n.*instances delete notes .*\n.*--disk name=notes-restored,device-name=data,`,
		`create reference --create-disk name=spare,device-name=previous,`,
		`disks create notes-copy .*\n.*instances delete notes .*\n.*create notes --image notes-3 --disk name=notes-copy,device-name=data,auto-delete=no `+
			`--disk name=notes-restored,device-name=previous,auto-delete=no .*\ncurl .*\n.*snapshots create after-copy --source-disk notes-copy `)
	for _, create := range regexp.MustCompile(`instances create .*`).FindAllString(string(u.readFile("calls")), -1) {
		if !strings.Contains(create, "--no-shielded-vtpm --no-shielded-integrity-monitoring") {
			t.Errorf("%q leaves the virtual TPM on, which changes RTMR2", create)
		}
	}
}

// 'claviger report' suggests turning off the virtual TPM if RTMR2 is unexpected, but not if RTMR1 differs too.
func TestReportNamesTheVirtualTPM(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	u := newTDXUser(t)
	nodesRTMR1 := regexp.MustCompile(`RTMR1:(\w+)`).FindStringSubmatch(string(u.readFile("simulated.json")))[1]
	for rtmr1, want := range map[string]bool{nodesRTMR1: true, "11": false} {
		u.writeFile("registers.json", fmt.Appendf(nil, `{"registers": [{"name": "RTMR1", "value": %q}, {"name": "RTMR2", "value": "22"}]}`, rtmr1))
		report := u.runCommand("! claviger report --node ${NODES##* } --expected registers.json", `RTMR2 is`)
		if got := strings.Contains(report, "--no-shielded-vtpm"); got != want {
			t.Errorf("with RTMR1 %s, the report names the TPM: %v, want %v\n%s", rtmr1, got, want, report)
		}
	}
}

// The guide for a TDX server deploys and updates the guest, uses only addresses that network.xml assigns, and leaves working scripts to
// reboot and replace a node.
func TestTDXServerGuide(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	u := followTDXGuide(t, "docs/how-to/tdx.md")
	u.runUncounted("cat calls", `(rsync .* notes/out/claviger.raw \S+/20/\nssh .*restart claviger-vm@20\ncurl .*:10.71.0.20 .*\n){2}`)
	u.runUncounted("cat calls",
		`stop claviger-vm@20\nrsync .*/20/data.raw monday.raw\nssh .*restart claviger-vm@20\n`,
		`rsync .* monday.raw \S+/21/data.raw\nrsync .*/21/\nssh .*restart claviger-vm@21\ncurl .* --connect-to ::10.71.0.21:8443\n`,
		`stop claviger-vm@20\nrsync .* monday.raw \S+/20/data.raw\nssh .*restart claviger-vm@20\ncurl `,
		`mv data.raw previous.raw .*\nssh .*restart claviger-vm@20\ncurl .*\nssh .*mv previous.raw earlier`)
	network := repo.ReadFile(t, "deploy/tdx/network.xml")
	for _, started := range regexp.MustCompile(`restart claviger-vm@(\d+)`).FindAllStringSubmatch(string(u.readFile("calls")), -1) {
		lease := fmt.Sprintf(`mac="52:54:00:71:00:%s" ip="10.71.0.%[1]s"`, started[1])
		if !strings.Contains(network, lease) {
			t.Errorf("network.xml lacks %s", lease)
		}
	}

	const inFolder = "rm calls && cd first-run/first && "
	u.runUncounted(inFolder+"./reboot b 10.71.0.12 node && cat ~/calls", `\Assh .*restart claviger-vm@12$`)
	u.runUncounted(inFolder+"./replace b 10.71.0.12 node && cat ~/calls", `\Arsync .*/12/\nssh .*restart claviger-vm@12$`)
	u.runUncounted("cd first-run && cp ~/simulated.json first/registers.json && claviger cluster apply first --dry-run", `0 steps`)
}

// If the publication of an update is refused, the guides must run no further command. An interactive shell continues after a failure, and
// could otherwise replace the running guest with the refused image.
func TestTDXGuidesKeepTheGuestIfAnUpdateIsRefused(t *testing.T) {
	testtier.Long(t)
	const standIns = `set +e
claviger() { [ "$2" != publish ] || { echo refused; return 4; }; }
command_not_found_handle() { echo "$*"; }
PATH=/nonexistent
`
	for _, page := range []string{"docs/how-to/google.md", "docs/how-to/tdx.md"} {
		update := regexp.MustCompile("(?s)Update the service\n.*?`policy revoke`").FindString(repo.ReadFile(t, page))
		u := &userShell{t: t, dir: t.TempDir()}
		u.runUncounted(standIns+markdowntest.Script(update)+"echo end", `^refused\nend$`)
	}
}

// A reader who has restored the wrong backup tries another. With one suffix, rsync would then overwrite the only copy of the live disk.
func TestTDXGuideKeepsTheLiveDiskAfterTwoRestores(t *testing.T) {
	testtier.Long(t)
	const standIn = `rsync() { [[ $* =~ --backup\ --suffix\ ([^ ]+) ]] && echo "${BASH_REMATCH[1]}"; }
SERVER=server
`
	putDisk := regexp.MustCompile(`(?m)^put_disk\(\).*\n`).FindString(repo.ReadFile(t, "docs/how-to/tdx.md"))
	u := &userShell{t: t, dir: t.TempDir()}
	u.runUncounted(standIn+putDisk+"{ put_disk monday.raw 20; put_disk tuesday.raw 20; } | sort -u | wc -l", `^2$`)
}

// A reader repeats the commands for a new disk, for example after a lost connection. previous.raw then has the only copy of the data.
func TestTDXGuideKeepsThePreviousDiskIfTheCopyIsRepeated(t *testing.T) {
	testtier.Long(t)
	const standIns = `claviger() { :; }; start-vm() { :; }; request() { :; }; systemctl() { :; }; chown() { :; }
ssh() { (eval "${2//\/var\/lib\/claviger-vm\/20/.}"); }
SERVER=server; echo rows >data.raw; touch previous.raw; set +e
`
	_, section, _ := strings.Cut(repo.ReadFile(t, "docs/how-to/tdx.md"), "Move to a new disk\n")
	move := markdowntest.First(t, section, "sh")
	u := &userShell{t: t, dir: t.TempDir()}
	u.runUncounted(standIns+move+"\n"+move+"\nhead -c 5 previous.raw; stat -c %s data.raw", `\Arows\n21474836480$`)

	// The unit of 0.14.0 does not attach previous.raw, so its guest would start on an empty disk.
	u = &userShell{t: t, dir: t.TempDir()}
	u.runUncounted(standIns+"rm previous.raw\n"+move+"\nhead -c 5 data.raw", `\Arows$`)
}

// After a restore, the old disk still exists. An update that attached it would silently undo the restore, and a backup would copy old data.
func TestGoogleGuideStaysOnTheRestoredDisk(t *testing.T) {
	testtier.Long(t)
	const standIns = `command_not_found_handle() { echo "$*"; }
PATH=/nonexistent DISK=notes-data NOTES=address A=a B=b C=c
`
	page := repo.ReadFile(t, "docs/how-to/google.md")
	steps := markdowntest.Script(regexp.MustCompile(`(?s)## 6\. .*## 8\. `).FindString(page))
	u := &userShell{t: t, dir: t.TempDir()}
	u.runUncounted(standIns+"{\n"+steps+"} >/dev/null\n"+steps, `(?s)--disk name=notes-restored,.*--source-disk notes-restored `)
}

// followTDXGuide runs a page in one shell, and then the revocation that its update has printed. The policy must then allow the second
// build, and no longer the first.
func followTDXGuide(t *testing.T, page string) *userShell {
	u := newTDXUser(t)
	printed := u.runCommand(repo.ReadFile(t, "integration/manual/testdata/tdx-guides.sh")+markdowntest.Script(repo.ReadFile(t, page)), `and 3 nodes vote`)
	if strings.Contains(printed, "WEAK") {
		t.Errorf("the page leads to a weak entry:\n%s", printed)
	}
	revocations := regexp.MustCompile(`(?m)^  claviger policy revoke .*`).FindAllString(printed, -1)
	revocations = slices.Compact(revocations) // each later publication repeats the command
	if len(revocations) != 1 {
		t.Fatalf("the page prints %d revocations, want one for the first build:\n%s", len(revocations), printed)
	}
	u.runCommand("cd first-run &&" + revocations[0])

	findValue := regexp.MustCompile(`[0-9a-f]{96}`).FindString
	document := u.runCommand("claviger policy show acme/notes --document --cluster first-run/first")
	for command, want := range map[string]bool{
		"claviger cluster node ${NODES##* } | grep '^ *RTMR0'":              true,
		"claviger measure second.efi --kind tdx | grep ^RTMR2":              true,
		"claviger measure dist/image/claviger.efi --kind tdx | grep ^RTMR2": false,
	} {
		if got := strings.Contains(document, findValue(u.runCommand(command, `[0-9a-f]{96}`))); got != want {
			t.Errorf("the policy has the value of %q: %v, want %v\n%s", command, got, want, document)
		}
	}
	u.runUncounted("claviger key versions acme/notes --cluster first-run/first", `^version 1 +disabled`)
	u.runUncounted("cat first-run/report.json", `"answering"`)
	return u
}

// newTDXUser returns a user with a checkout, and with four simulated nodes that wait for their setup.
func newTDXUser(t *testing.T) *userShell {
	u := &userShell{t: t, dir: t.TempDir()}
	path := strings.Join([]string{filepath.Join(u.dir, "bin"), harness.CommandDir(t, "claviger", "claviger-guest", "clavigerd-sim"), os.Getenv("PATH")}, ":")
	u.env = []string{"PATH=" + path, "HOME=" + u.dir, "CLAVIGER_SIM=" + filepath.Join(u.dir, "sim/world.json")}
	checkout := harness.Checkout()
	u.runUncounted("claviger sim init sim && mkdir -p bin builder deploy examples dist/image")
	u.runUncounted(fmt.Sprintf("cp -r %q/deploy/tdx deploy && cp -r %[1]q/examples/compose examples", checkout))
	u.runUncounted(fmt.Sprintf("sed -i 's,^    image: .*,    image: %s,' examples/compose/compose.yaml", imagetest.ServeEmptyImage(t)))
	writeTDXStandIns(u)

	var nodes []string
	for i := range 4 {
		peer := testcluster.ReservePorts(t) + 1
		const start = "mkdir m%d && CLAVIGER_MACHINE=m%[1]d clavigerd-sim --setup m%[1]d/node.yaml --door 127.0.0.1:%d"
		u.startServer(fmt.Sprintf(start, i, peer+100), "the setup endpoint is listening")
		nodes = append(nodes, fmt.Sprint("127.0.0.1:", peer))
	}
	u.env = append(u.env, "NODES="+strings.Join(nodes, " "))
	return u
}

// writeTDXStandIns writes small images and firmware, and the programs that would build images or contact a server.
func writeTDXStandIns(u *userShell) {
	for file, initrd := range map[string]string{"dist/image/claviger.efi": "first", "next.efi": "first", "second.efi": "second"} {
		u.writeFile(file, imagetest.UnifiedKernel(u.t, "", initrd))
	}
	disk := make([]byte, 1<<16)
	copy(disk[512:], "EFI PART")
	copy(disk[512+72:], []byte{0: 2, 8: 128, 12: 128}) // from sector 2 on, 128 partitions of 128 bytes
	u.writeFile("dist/image/claviger.raw", disk)
	u.writeFile("OVMF.fd", firmwaretest.Image(true))
	u.writeFile("simulated.json", fmt.Appendf(nil, `{"constraint": %q}`, simworld.NodeImage.Constraint()))

	const record = `echo "${0##*/} $*" >>~/calls`
	const build = `while [ "$1" != --out ]; do shift; done; cp ~/next.efi "$2/claviger.efi"; cp ~/dist/image/claviger.raw "$2"`
	for program, script := range map[string]string{
		"deploy/release": record, "bin/sudo": record, "bin/mmdebstrap": record, "bin/ssh": record, "bin/rsync": record,
		"builder/bash": build, "builder/sudo": build,
	} {
		u.writeFile(program, []byte("#!/bin/sh -e\n"+script+"\n"))
	}
	u.runUncounted("chmod +x deploy/release bin/* builder/*")
}
