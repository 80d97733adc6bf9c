//go:build linux

package images

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	backupGuide    = "how-to/backups.md"
	diskIsRekeyed  = `Finished claviger-disk-rekey@data`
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

// rotationCommand returns a command of the guide for version 2 of the development policy.
func (c *composeSite) rotationCommand(verb string) string {
	c.t.Helper()
	values := strings.NewReplacer(
		"acme/notes", "dev/notes",
		"--key-version 1", "--key-version 2",
		" --cluster cluster.json --key ~/alice", devApprover,
	)
	return values.Replace(c.guideCommand(backupGuide, "Disable a guest's old key version", "claviger key "+verb+" "))
}

// diskHolder waits until the guest's timer has rekeyed its disk, and returns the holder that the console shows.
func (m *machine) diskHolder() string {
	m.t.Helper()
	m.waitFor(diskIsRekeyed)
	return m.waitFor(`holder +(disk:\S+/[0-9a-f]{8})`)[1]
}

// rehearseAndRetire rotates from version 2 to 3 while the live guest runs, and rehearses the backup from before the update.
// The copy reaches version 3 first, which must not free the version of the live disk.
func (c *composeSite) rehearseAndRetire(live *machine) {
	liveHolder := live.diskHolder()
	c.runAsUser(c.rotationCommand("rotate"))
	copyHolder := c.rehearseBackup()
	if copyHolder == liveHolder {
		c.t.Fatalf("the copy and the live disk share the holder %s", liveHolder)
	}

	mustFind(c.t, c.runAsUser(c.rotationCommand("inventory")), `(needed by `+regexp.QuoteMeta(liveHolder)+`, version 2)`)

	live.expectInShell("systemctl start claviger-disk-rekey@data", "") // as its timer does a day later
	mustFind(c.t, c.runAsUser(c.rotationCommand("inventory")), `(needed by `+regexp.QuoteMeta(liveHolder)+`, version 3)`)
	live.powerOff()
	c.backUpDisk()
	c.runAsUser(c.rotationCommand("disable"))
	retire := "claviger key retire dev/notes --key-version 2 --lose-data-unsafe" + devApprover
	mustFind(c.t, c.runAsUser(retire), `(The change has been applied)`)

	live = c.runGuestUp("retirement", "claviger guest up --image-version 2")
	c.expectNote(4, "http://localhost:8080")
	if holder := live.diskHolder(); holder != liveHolder {
		c.t.Errorf("after a reboot, the live disk has the holder %s, want %s", holder, liveHolder)
	}
	live.powerOff()
}

// rehearseBackup boots the backup in a second VM, checks its rows, and returns its holder.
func (c *composeSite) rehearseBackup() string {
	c.runDiskCopy("put_disk monday.raw 21")
	c.runScript(`ln -s "$PWD/out-dev/claviger.raw" ` + rehearsalImage + `
		ip tuntap add rehearsal mode tap; ip link set rehearsal mtu 1460 master site up`)
	boot, err := filepath.Abs(checkout + "/deploy/image/boot")
	must(c.t, err)
	// All development guests have the same first network card, so a second one has the VM's own address.
	card := "tap,model=virtio-net-pci,script=no,downscript=no,ifname=rehearsal,mac=" + macAddress(c.machineNumber("rehearsal"))
	m := c.runGuestUp("rehearsal", fmt.Sprintf("%q ../rehearsal --name notes --image-version 2 --port 8090:8080 -- -smp 2 -nic %s", boot, card))
	c.expectNote(3, "http://localhost:8090")
	holder := m.diskHolder()
	m.waitFor(`disk/data, version 1\.3,`)
	m.cutPower()
	return holder
}

// destroyAndRestoreDisk replaces the live disk with the backup from before its fourth visit. bootProduction then counts that visit again.
func (c *composeSite) destroyAndRestoreDisk() {
	c.runCommand("rm out-dev/data.raw")
	c.runDiskCopy("put_disk monday.raw 20")
}
