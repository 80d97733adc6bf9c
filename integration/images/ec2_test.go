//go:build linux

package images

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// QEMU has EC2's NVMe and TPM interface. It has no ENA, and swtpm lacks AWS's command.

const ec2MTU = 9001

// TestNodeOnEC2 boots the profile node-disk as it is shipped, and again with its volumes in another order.
func TestNodeOnEC2(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	t.Parallel()
	s.runScript(fmt.Sprint("ip link set site mtu ", ec2MTU))
	img := buildImage(t, recipe{profile: "node-disk", programs: map[string]string{"clavigerd": buildCommand(t, "clavigerd")}})
	bootVolume := copyFile(t, img.raw)
	data := emptyDisk(t, dataDiskSize)
	foreign := diskWith(t, "photos", t.TempDir())
	must(t, os.Truncate(bootVolume, 1<<30)) // a volume has whole GiB
	before := string(readAt(t, foreign, 0, 1<<20))

	m := s.bootMachine(hardware{name: "node", ec2: true, image: bootVolume, disks: []string{foreign}, args: []string{"-device", "pcie-root-port,id=free"}})
	m.waitFor(`no data disk: .* is not empty`)
	// deploy/aws attaches the data volume after the start.
	m.runInMonitor("drive_add 0 if=none,format=raw,id=late,file=" + data)
	m.runInMonitor("device_add nvme,bus=free,drive=late,serial=vol0late")
	m.waitFor(`/dev/nvme\dn1 was empty, and has a file system now`)
	m.awaitState("the setup endpoint is listening", setupIsListening)
	m.checkCappedMTU(7201)
	// The daemon has opened /dev/tpm0, and swtpm has refused the size of the index.
	mustFind(t, s.runCommand("! claviger cluster node node.example"), `(t3.micro.* is too small for a document)`)
	m.checkRegisters(img)
	m.sendNMI()
	m.pressPowerButton()
	m.checkInput("diagnostic interrupt")
	normal := m.readPCRs()

	m = s.bootMachine(hardware{name: "node", ec2: true, image: bootVolume, disks: []string{data, foreign}})
	m.waitFor(`the data is on /dev/nvme`)
	m.cutPower()
	if strings.Contains(m.readConsole(), "was empty") || string(readAt(t, foreign, 0, 1<<20)) != before {
		t.Errorf("a disk with data was formatted; the consoles are in %s", s.logFolder())
	}
	s.tryVariableStores(img, normal)
}

// sendNMI sends an NMI, as EC2's diagnostic interrupt does.
func (m *machine) sendNMI() {
	m.t.Helper()
	m.runInMonitor("nmi")
	m.waitFor(`NMI received`)
}

// checkCappedMTU reads the machine's MTU from the size of its TCP segments.
func (m *machine) checkCappedMTU(port int) {
	m.t.Helper()
	conn, err := m.site.dialInSite(m.t.Context(), "tcp", fmt.Sprintf("%s.example:%d", m.hardware.name, port))
	must(m.t, err)
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	must(m.t, err)
	var size int
	must(m.t, raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) }))
	must(m.t, err)
	if headers := 1500 - size; headers < 40 || headers > 60 {
		m.t.Errorf("segments have %d bytes, so the MTU is not 1500", size)
	}
}

// tryVariableStores boots with UEFI variables that an AMI can bring. The image still starts, but a register of its constraint must differ.
func (s *site) tryVariableStores(img *image, normal map[int]string) {
	const imageFile, shell = `\EFI\BOOT\BOOTX64.EFI`, "7c04a583-9e3e-4f1c-ad65-e05268d0b4d1"
	first := func(option []byte) string {
		return flashWith(s.t, variable{uefiVendor, "Boot0100", option}, variable{uefiVendor, "BootNext", littleEndian(uint16(0x100))})
	}
	for _, input := range []struct {
		name     string
		pcr      int
		hardware hardware
	}{
		{"boot option", 12, hardware{image: img.raw, variables: first(loadOption(imageFile, wideString("owner=root")))}},
		{"UEFI shell", 4, hardware{image: withEFIFile(s.t, img, "startup.nsh", []byte("fs0:"+imageFile+"\r\n")), variables: first(firmwareOption(shell))}},
	} {
		input.hardware.name = "node"
		input.hardware.ec2 = true
		m := s.bootMachine(input.hardware)
		m.waitFor(`EFI stub: Measured initrd|claviger-init: `) // another command line has no console
		m.cutPower()
		problem := ""
		if m.readPCRs()[input.pcr] == normal[input.pcr] {
			problem = fmt.Sprintf("PCR%d has not changed", input.pcr)
		} else if input.pcr == 4 && !strings.Contains(m.readConsole(), "UEFI Interactive Shell") {
			problem = "the shell has not run"
		}
		m.checkInput(input.name, problem)
	}
}

// bootOnEC2 checks that the guest refuses to choose between two empty volumes, and that it works on EC2's devices with one.
func (g *guest) bootOnEC2() {
	g.disk = emptyDisk(g.t, 128<<20)
	g.boots = 0
	m := g.bootMachine(hardware{name: "shop", ec2: true, image: g.image.raw, disks: []string{g.disk, emptyDisk(g.t, 128<<20)}})
	m.waitFor(`has 2 EBS volumes without partitions`)
	m.cutPower()

	m = g.bootAndCheckOn("boot on EC2", hardware{ec2: true})
	defer m.cutPower()
	state := m.guestState()
	m.sendNMI()
	m.pressPowerButton()
	m.checkInput("diagnostic interrupt")
	m.checkInput("EC2", describeMismatch(state, "mtu", fmt.Sprint(ec2MTU)), describeMismatch(state, "modules", `.*\bena\b.*`))
	for _, unit := range []string{"disk", "agent", "credentials"} {
		if !strings.Contains(m.readConsole(), "claviger "+unit+" can open /dev/tpm0") {
			g.t.Errorf("the unit of 'claviger %s' cannot open /dev/tpm0; the consoles are in %s", unit, g.logFolder())
		}
	}
}

// expectedOnEC2 returns the PCRs that 'claviger measure' computes from the unified kernel image alone.
func expectedOnEC2(t *testing.T, img *image) map[int]string {
	t.Helper()
	var answer struct {
		Registers  []struct{ Name, Value string }
		Constraint string
	}
	must(t, json.Unmarshal([]byte(runOnHost(t, exec.Command(buildCommand(t, "claviger"), "measure", img.efi, "--kind", "nitro-tpm", "--json"))), &answer))
	values := map[int]string{}
	for _, r := range answer.Registers {
		var pcr int
		_, err := fmt.Sscanf(r.Name, "PCR%d", &pcr)
		must(t, err)
		values[pcr] = r.Value
	}
	if len(values) != 6 || !strings.HasPrefix(answer.Constraint, "NITROTPM:"+values[4]) {
		t.Fatalf("claviger measure printed %+v, want six PCRs and a NitroTPM constraint with PCR4", answer)
	}
	return values
}
