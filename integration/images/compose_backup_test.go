//go:build linux

package images

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

const (
	copySection    = "Move to a new disk"
	rehearsalImage = "../rehearsal/out-dev"
)

// guideCommand returns the command of a guide's section that begins with a prefix.
func (c *composeSite) guideCommand(page, heading, prefix string) string {
	c.t.Helper()
	commands := commandsOf(c.t, page, heading)
	i := slices.IndexFunc(commands, func(command string) bool { return strings.HasPrefix(command, prefix) })
	if i < 0 {
		c.t.Fatalf("%s has no command %q under %q", page, prefix, heading)
	}
	return commands[i]
}

// runDiskCopy runs a command of the TDX guide that copies a data disk. The guide's VM 20 is the live guest, and 21 is the rehearsal.
func (c *composeSite) runDiskCopy(prefix string) {
	c.t.Helper()
	const page, heading = "how-to/tdx.md", "7. Back up and restore"
	const enterServer = "mkdir -p ../server " + rehearsalImage + "; ln -sfn ../notes/out-dev ../server/20; ln -sfn " + rehearsalImage + " ../server/21; cd ..\n"
	withoutSSH := strings.NewReplacer("$SERVER:/var/lib/claviger-vm", "server", "libvirt-qemu", "root")
	putDisk := c.guideCommand(page, heading, "put_disk()")
	command, _, _ := strings.Cut(c.guideCommand(page, heading, prefix), " &&")
	c.runAfter(enterServer+withoutSSH.Replace(putDisk), withoutSSH.Replace(command))
}

// backUpDisk copies the disk of the stopped guest.
func (c *composeSite) backUpDisk() { c.runDiskCopy("rsync ") }

// copyCommand returns a command of the guide's section on a new disk, for the development policy.
func (c *composeSite) copyCommand(prefix string) string {
	c.t.Helper()
	firstBuild := sim.Image{Kind: enclave.TDX, Name: composeMachine, Version: "1"}.Constraint() // as earlier releases have allowed it
	values := strings.NewReplacer(
		"acme/notes", "dev/notes",
		"OLD_BUILD", strings.TrimSuffix(firstBuild, " SEC:STALE"),
		" --cluster cluster.json --key ~/alice", devApprover,
	)
	return values.Replace(c.guideCommand(composeGuide, copySection, prefix))
}

// revokeAndRotate replaces version 1 of the image with the one that a command would boot. The revocation comes first, because a policy
// of an earlier release takes no further build while it has an entry without RTMR0.
func (c *composeSite) revokeAndRotate(up string) {
	c.runAsUser(c.copyCommand("claviger policy revoke "))
	c.runAsUser(mustFind(c.t, c.runAsUser("! "+up+" 2>&1"), `(claviger policy allow .*)`))
	c.runAsUser(c.copyCommand("claviger key rotate "))
}

// diskHolder returns the holder that the console shows.
func (m *machine) diskHolder() string {
	m.t.Helper()
	return m.waitFor(`holder +(disk:\S+/[0-9a-f]{8}\S*)`)[1]
}

// copyDiskAndRetire moves to a disk that is only as much larger as the guide demands, backs it up, and ends the earlier key version.
func (c *composeSite) copyDiskAndRetire() {
	c.runCommand(c.copyCommand("mv "))
	c.runCommand("truncate --size 1127M " + dataDisk)
	m := c.runGuestUp("copy", "claviger guest up --image-version 2")
	m.waitFor(diskIsCopied)
	c.expectNote(4, "http://localhost:8080")
	holder := m.diskHolder()
	m.powerOff()
	c.backUpDisk()
	mustFind(c.t, c.runAsUser(c.copyCommand("claviger key inventory ")), `(needed by `+regexp.QuoteMeta(holder)+`, version 2)`)
	c.runAsUser(c.copyCommand("claviger key disable "))
	retire := "claviger key retire dev/notes --key-version 1 --lose-data-unsafe" + devApprover
	mustFind(c.t, c.runAsUser(retire), `(The change has been applied)`)
}

// rehearseBackup boots the backup from before the update in a second VM, beside the live guest. Each must have a holder of its own.
func (c *composeSite) rehearseBackup(live *machine) {
	c.runDiskCopy("put_disk monday.raw 21")
	c.runScript(`ln -s "$PWD/out-dev/claviger.raw" ` + rehearsalImage + `
		ip tuntap add rehearsal mode tap; ip link set rehearsal mtu 1460 master site up`)
	boot, err := filepath.Abs(checkout + "/deploy/image/boot")
	must(c.t, err)
	// All development guests have the same first network card, so a second one has the VM's own address.
	card := "tap,model=virtio-net-pci,script=no,downscript=no,ifname=rehearsal,mac=" + macAddress(c.machineNumber("rehearsal"))
	m := c.runGuestUp("rehearsal", fmt.Sprintf("%q ../rehearsal --name notes --image-version 2 --port 8090:8080 -- -smp 2 -nic %s", boot, card))
	c.expectNote(3, "http://localhost:8090")
	m.cutPower()
	if m.diskHolder() == live.diskHolder() {
		c.t.Fatalf("the backup and the live disk share the holder %s", live.diskHolder())
	}
	inventory := c.runAsUser(c.copyCommand("claviger key inventory "))
	for _, guest := range []*machine{live, m} {
		mustFind(c.t, inventory, `(needed by `+regexp.QuoteMeta(guest.diskHolder())+`, version 1; NO INTEGRITY)`)
	}
}

// destroyAndRestoreDisk replaces the live disk with its backup.
func (c *composeSite) destroyAndRestoreDisk() {
	c.runCommand("rm out-dev/data.raw")
	c.runDiskCopy("put_disk monday.raw 20")
}
