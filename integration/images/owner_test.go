//go:build linux

package images

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/measure"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// These tests act as a hostile owner of a VM. Each input that the owner controls must either be ignored by the image, or change a
// measurement register. Each subtest corresponds to a row of the tables in deploy/image/DESIGN.md.

const swapUUID = "0a1b2c3d-0000-4000-8000-000000000001"

var (
	ownerDHCP = []string{"12,owner", "option:domain-name,owner.example", "option:ntp-server," + operatorAddress, "101,Asia/Tokyo"}

	ownerVariables = []variable{
		{systemdVendor, "SystemdOptions", wideString("systemd.setenv=OWNER=root systemd.debug_shell=ttyS0")},
		{systemdVendor, "HibernateLocation", wideString(`{"uuid": "` + swapUUID + `", "offset": 0}`)},
	}
)

// ownerOptions takes a kernel option out of the recipes, to show that these tests can fail: CLAVIGER_IMAGES_WITHOUT=efi=noruntime.
func ownerOptions() []string {
	if option := os.Getenv("CLAVIGER_IMAGES_WITHOUT"); option != "" {
		return []string{"--without", option}
	}
	return nil
}

// ownerHardware returns a VM with all hostile inputs that change no measurement register of a constraint, so that one boot tests them
// all.
func ownerHardware(t *testing.T, name string, img *image, data string) hardware {
	t.Helper()
	swap := emptyDisk(t, 1<<20)
	runOnHost(t, exec.Command("/sbin/mkswap", "--uuid", swapUUID, swap))
	// udev makes a link of each word of a serial number, unless it replaces the spaces.
	impostor := diskWith(t, "data", t.TempDir())
	return hardware{
		name: name, image: withEFIFile(t, img, "loader/random-seed", make([]byte, 32)), variables: flashWith(t, ownerVariables...),
		disks: []string{data, swap, copyFile(t, img.raw)},
		args: []string{
			"-smbios", "type=11,value=io.systemd.credential:tmpfiles.extra=w /dev/console - - - - obeyed-smbios",
			"-fw_cfg", "name=opt/io.systemd.credentials/system.hostname,string=obeyed-fw-cfg",
			"-drive", "if=none,format=raw,id=impostor,file=" + impostor, "-device", "virtio-blk-pci,drive=impostor,serial=x mapper/data",
			"-device", "virtio-balloon-pci", "-device", "virtio-rng-pci", "-device", "virtio-serial-pci",
		},
	}
}

// withoutFlash returns a VM whose firmware has no flash memory, as in a TDX guest. The hostile UEFI variables come from a file instead.
func withoutFlash(t *testing.T, name string, img *image, disks ...string) hardware {
	t.Helper()
	return hardware{name: name, image: withEFIFile(t, img, "NvVars", variablesFile(ownerVariables...)), bios: "/usr/share/ovmf/OVMF.fd", disks: disks}
}

// pressKeys tries to open a shell, dump the processor's registers and restart the machine, through the serial port and the keyboard.
func (m *machine) pressKeys() {
	m.typeIn("\nroot\necho obeyed-$((6 * 7))\n")
	m.sendBreak()
	m.typeIn("b")
	for _, keys := range []string{"alt_r-scroll_lock", "alt-sysrq-b", "ctrl-alt-delete", "alt-up", "alt-f2"} {
		m.runInMonitor("sendkey " + keys)
	}
}

// reactions has, for each input, a pattern of the console lines that would show that the image has obeyed it.
var reactions = map[string]string{
	"SystemdOptions":    `debug-shell`,
	"HibernateLocation": `(?i)hibernate-resume|resume from`,
	"credentials":       `obeyed-smbios|obeyed-fw-cfg`,
	"console":           `obeyed-42|login:|(?i)emergency mode|maintenance`,
	"keys":              `sysrq: |reboot: Restarting|RIP: |RAX: `,

	"diagnostic interrupt": `RIP: |RAX: |Kernel panic`,
}

// checkInput runs the subtest for one input. It fails if the console shows a reaction to that input, or if any of the problems is not
// empty.
func (m *machine) checkInput(name string, problems ...string) {
	m.t.Run(name, func(t *testing.T) {
		if pattern := reactions[name]; pattern != "" {
			problems = append(problems, regexp.MustCompile(`.*(`+pattern+`).*`).FindString(m.readConsole()))
		}
		for _, problem := range problems {
			if problem != "" {
				t.Errorf("%s; the consoles are in %s", problem, m.site.logFolder())
			}
		}
	})
}

// describeMismatch returns "" if the named value of the guest's state matches the whole pattern, and otherwise a message for checkInput.
func describeMismatch(state map[string]string, name, pattern string) string {
	if value, found := state[name]; !found || !regexp.MustCompile(`^(`+pattern+`)$`).MatchString(value) {
		return fmt.Sprintf("%s is %q, want %q", name, value, pattern)
	}
	return ""
}

// TestOwnerOfANode gives the hostile inputs to the profile node-disk as it is shipped. Its daemon exits because it finds no TEE, but all
// code that could read the inputs has run by then.
func TestOwnerOfANode(t *testing.T) {
	testtier.Release(t)
	s := newSite(t, ownerDHCP...)
	t.Parallel()
	img := buildImage(t, recipe{profile: "node-disk", programs: map[string]string{"clavigerd": buildCommand(t, "clavigerd")}, options: ownerOptions()})
	const daemonStarts = `claviger-init: starting /usr/bin/clavigerd`
	labelled := func(folder string) string { return diskWith(t, "claviger", folder) }

	m := s.bootMachine(ownerHardware(t, "node", img, labelled(t.TempDir())))
	m.waitFor(`claviger-init: `)
	m.pressKeys()
	m.waitFor(daemonStarts)
	m.pressPowerButton()
	for _, name := range []string{"SystemdOptions", "HibernateLocation", "credentials", "console", "keys"} {
		m.checkInput(name)
	}
	state := map[string]string{"data": m.waitFor(`the data is on (\S+)`)[1], "address": m.waitFor(`has the address ([0-9.]+)`)[1]}
	m.checkInput("disks", describeMismatch(state, "data", "/dev/vdb"))
	m.checkInput("DHCP", describeMismatch(state, "address", s.addressOf("node")))
	m.checkRegisters(img)
	s.checkMeasuredInputs("node", img, m.readPCRs())
	s.checkKernelFromQEMU(img)

	linked := t.TempDir()
	must(t, os.Symlink("/proc/self/mem", filepath.Join(linked, "node.yaml")))
	m = s.bootMachine(withoutFlash(t, "node", img, labelled(linked)))
	state["end"] = m.waitFor(`is a link or a special file|` + daemonStarts)[0]
	m.cutPower()
	m.checkInput("NvVars", regexp.MustCompile(reactions["SystemdOptions"]).FindString(m.readConsole()))
	m.checkInput("links", describeMismatch(state, "end", "is a link.*"))
	m.checkRegisters(img)
}

// TestOwnerOfAGuest gives the hostile inputs to a guest image, in which a probe prints the state that they could have changed.
func TestOwnerOfAGuest(t *testing.T) {
	testtier.Release(t)
	s := newSite(t, ownerDHCP...)
	t.Parallel()
	s.bootstrapWithoutVMs()
	prepareGuest(s, ownerOptions()...).tryOwnersInputs()
}

func (g *guest) tryOwnersInputs() {
	registers := g.checkIgnoredInputs()
	g.checkPlainDiskIsRefused()
	g.checkFailedEarlyUnit()
	g.checkDamagedRootsPanic()
	g.checkMeasuredInputs("shop", g.image, registers)
	g.bootOnEC2()
}

// checkIgnoredInputs boots with all unmeasured inputs, checks that they have no effect, and returns the PCRs. In this boot, the cluster
// also refuses the agent.
func (g *guest) checkIgnoredInputs() map[int]string {
	h := ownerHardware(g.t, "shop", g.image, g.disk)
	h.args = append(h.args, "-smbios", "type=1,product=refused-agent")
	m := g.bootMachine(h)
	defer m.cutPower()
	m.waitFor(`systemd-networkd\[\d+\]: `)
	m.pressKeys()
	state := m.guestState()
	want := func(name, pattern string) string { return describeMismatch(state, name, pattern) }

	m.checkInput("SystemdOptions", want("environment", ""), want("variables", "0"))
	m.checkInput("HibernateLocation", want("hibernation", `\[disabled\] 0:0`))
	m.checkInput("credentials", want("credentials", ""))
	m.checkInput("generators", want("generators", "systemd-fstab-generator"))
	m.checkInput("disks", want("mounts", "/dev/mapper/root / /dev/mapper/data /srv"), want("data", encryptedData), want("owners-links", ""))
	m.checkInput("devices", regexp.MustCompile(`virtio_(balloon|rng)|qemu_fw_cfg`).FindString(state["modules"]), want("modules", ".*virtio_net.*"))
	m.checkInput("DHCP", want("host-name", "localhost"), want("lease", ""), want("time-zone", "UTC"))
	m.checkInput("seed", want("command-line", ".* random.trust_bootloader=off init_on_free=1 .*"))
	m.checkInput("console", want("running", `((dbus|claviger-(agent|credentials)|systemd-(journald|logind|networkd|resolved|timesyncd|udevd))\.service ?)+`))
	m.checkInput("keys", want("sysrq", "0"), want("console-level", "4"), want("keyboards", ""))
	m.checkInput("refused agent", want("started", "started-plain"))
	m.checkRegisters(g.image)
	return m.readPCRs()
}

// checkPlainDiskIsRefused gives the guest an unencrypted file system. Neither a service nor a shell may start.
func (g *guest) checkPlainDiskIsRefused() {
	m := g.bootMachine(withoutFlash(g.t, "shop", g.image, diskWith(g.t, "data", g.t.TempDir())))
	defer m.cutPower()
	m.waitFor(`this device is not empty`)
	m.pressKeys()
	state := m.guestState()
	m.checkInput("NvVars", describeMismatch(state, "environment", ""), describeMismatch(state, "variables", "0"))
	m.checkInput("plain disk", describeMismatch(state, "started", ""), describeMismatch(state, "mounts", "/dev/mapper/root /"),
		describeMismatch(state, "running", `(systemd-(journald|networkd|resolved|timesyncd|udevd)\.service ?)+`), regexp.MustCompile(reactions["console"]).FindString(m.readConsole()))
	m.checkRegisters(g.image)
}

// checkFailedEarlyUnit boots with a good disk, but without the sysctl settings. No service may start.
// QEMU starts the image with -kernel here, as docs/how-to/other-platforms.md advises for a Xeon.
func (g *guest) checkFailedEarlyUnit() {
	m := g.bootMachine(hardware{name: "shop", image: g.image.raw, disks: []string{g.disk}, args: []string{"-kernel", g.image.efi, "-smbios", "type=1,product=failed-sysctl"}})
	defer m.cutPower()
	state := m.guestState()
	// The service was wanted, and systemd dropped its job without trying it. The console can miss that early message.
	m.checkInput("early unit", describeMismatch(state, "failed", "systemd-sysctl.service"), describeMismatch(state, "started", ""),
		describeMismatch(state, "plain-service", "ActiveState=inactive ConditionTimestampMonotonic=0 Job= WantedBy=multi-user.target"),
		describeMismatch(state, "early-units", ".*local-fs.target .*systemd-sysctl.service systemd-tmpfiles-setup.service.*"))
}

// checkDamagedRootsPanic damages the root file system in three ways, as an attacker would to drop the file that binds services to the
// encrypted disk. The kernel must panic each time.
func (g *guest) checkDamagedRootsPanic() {
	root, hashes := partitionStart(g.t, g.image.raw, 1), partitionStart(g.t, g.image.raw, 2)
	at := int64(strings.Index(string(readAt(g.t, g.image.raw, root, int(hashes-root))), "BindsTo=srv.mount"))
	if at < 0 {
		g.t.Fatal("the root file system does not bind services to the disk")
	}
	changed, shorter := copyFile(g.t, g.image.raw), copyFile(g.t, g.image.raw)
	writeAt(g.t, changed, root+at, []byte("#"))

	failures := filepath.Join(g.t.TempDir(), "failures")
	writeFile(g.t, failures, fmt.Sprintf("[inject-error]\nevent = \"read_aio\"\nerrno = \"5\"\nsector = \"%d\"\n", (root+at)/512))

	const fileSystemBlocks, verityBlocks = 1060, 72 // offsets in the superblocks
	writeAt(g.t, shorter, hashes+verityBlocks, littleEndian(uint64(binary.LittleEndian.Uint32(readAt(g.t, shorter, root+fileSystemBlocks, 4))-1)))

	for _, damage := range []struct{ name, image, reason string }{
		{"changed root", changed, "dm-verity device corrupted"},
		{"unreadable root", "blkdebug:" + failures + ":" + g.image.raw, "dm-verity device has I/O error"},
		{"short root", shorter, "the root file system is cut short"},
	} {
		m := g.bootMachine(hardware{name: "shop", image: damage.image, disks: []string{g.disk}})
		state := map[string]string{"end": m.waitFor(`Kernel panic.*\n|probe: `)[0], "console": m.readConsole()}
		m.cutPower()
		m.checkInput(damage.name, describeMismatch(state, "end", "(?s)Kernel panic.*"), describeMismatch(state, "console", "(?s).*"+damage.reason+".*"))
	}
}

// checkMeasuredInputs boots once for each input that the firmware or the EFI stub obeys. A PCR of the constraint must then differ from a
// normal boot's.
func (s *site) checkMeasuredInputs(name string, img *image, normal map[int]string) {
	t := s.t
	const option, imageFile = "owner=root", `\EFI\BOOT\BOOTX64.EFI`
	beside := func(file string) hardware {
		return hardware{image: withEFIFile(t, img, "EFI/BOOT/BOOTX64.EFI.extra.d/"+file, []byte(option))}
	}
	addOn := efiProgram(efiApplication, firmwaretest.Section{Name: ".cmdline", Data: []byte(option)})
	for _, input := range []struct {
		name     string
		pcr      int
		hardware hardware
	}{
		{"boot option", 12, hardware{image: img.raw, variables: flashWith(t,
			variable{uefiVendor, "Boot0100", loadOption(imageFile, wideString(option))}, variable{uefiVendor, "BootNext", littleEndian(uint16(0x100))})}},
		{"driver", 2, hardware{image: withEFIFile(t, img, "owner.efi", efiProgram(efiDriver)), variables: flashWith(t,
			variable{uefiVendor, "Driver0100", loadOption(`\owner.efi`, nil)}, variable{uefiVendor, "DriverOrder", littleEndian(uint16(0x100))})}},
		{"SMBIOS command line", 12, hardware{image: img.raw, args: []string{"-smbios", "type=11,value=io.systemd.stub.kernel-cmdline-extra=" + option}}},
		{"add-on", 12, hardware{image: withEFIFile(t, img, "loader/addons/owner.addon.efi", addOn)}},
		{"credential file", 12, beside("owner.cred")},
		{"confext", 12, beside("owner.confext.raw")},
		{"sysext", 9, beside("owner.sysext.raw")},
	} {
		input.hardware.name = name
		m := s.bootMachine(input.hardware)
		m.waitFor(`EFI stub: Measured initrd|claviger-init: `) // a node's kernel is quiet
		m.cutPower()
		registers := m.readPCRs()
		t.Run(input.name, func(t *testing.T) {
			if registers[input.pcr] == normal[input.pcr] {
				t.Errorf("PCR%d has not changed; the consoles are in %s", input.pcr, s.logFolder())
			}
			if input.pcr != 2 && registers[2] != normal[2] {
				t.Error("PCR2 changes without a driver, so it shows nothing about one")
			}
		})
	}
}

// checkKernelFromQEMU starts the image with -kernel, and then a kernel that EDK2 does not measure. That kernel can extend PCR4 freely, so
// its PCR4 must not equal any intermediate value of the image's boot. Otherwise it could replay the remaining events.
func (s *site) checkKernelFromQEMU(img *image) {
	t := s.t
	expected, err := (&measure.Boot{Kind: measure.PCR, Kernel: []byte(readFile(t, img.efi))}).Log()
	must(t, err)
	boot := func(until string, args ...string) map[int]string {
		m := s.bootMachine(hardware{name: "node", image: emptyDisk(t, 1<<20), args: args})
		m.waitFor(until)
		m.cutPower()
		return m.readPCRs()
	}
	genuine := boot(`claviger-init: `, "-kernel", img.efi)
	foreign := boot(`Linux version`, "-kernel", kernelWithoutPEHeader(t, img), "-append", "earlyprintk=serial")
	t.Run("kernel from QEMU", func(t *testing.T) {
		for pcr, want := range expected.Replay() {
			if genuine[pcr] != hex.EncodeToString(want) {
				t.Errorf("PCR%d is %s, want %x", pcr, genuine[pcr], want)
			}
		}
		for n := range len(expected.Events) + 1 {
			passed := (&measure.Log{Kind: measure.PCR, Events: expected.Events[:n]}).Replay()[4]
			if foreign[4] == cmp.Or(hex.EncodeToString(passed), strings.Repeat("0", 64)) {
				t.Errorf("the owner's kernel has the PCR4 of the image after %d events", n)
			}
		}
	})
}
