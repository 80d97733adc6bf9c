//go:build linux

package images

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

const (
	firmwareCode      = "/usr/share/OVMF/OVMF_CODE_4M.fd"
	firmwareVariables = "/usr/share/OVMF/OVMF_VARS_4M.fd"
)

// hardware is what the owner of a VM chooses.
type hardware struct {
	name      string   // gives the address
	host      string   // the simulator's machine; empty means the name
	image     string   // the raw disk to boot from; writes to it are dropped
	disks     []string // raw files; the first has the serial "data", the others "disk1" and so on
	variables string   // the file of UEFI variables; empty means a new one
	bios      string   // a firmware for -bios, in place of code and variables in flash memory
	nvme      bool     // the disks are NVMe, as on Google's C3, and not virtio
	ec2       bool     // as on EC2: NVMe disks with volume ids, a TPM with CRB and SHA-384, and the DHCP answers of a VPC
	tdxKernel string   // if set, the machine is that of deploy/tdx, and starts this unified kernel image
	memoryMiB int      // 0 means 1024
	args      []string // more arguments of QEMU
}

// machine is one boot of a VM.
type machine struct {
	*process
	hardware  hardware
	site      *site
	tpm       *tpm
	keyboard  io.Writer
	qmpSocket string // the socket of QMP
	began     time.Time
}

func (s *site) bootMachine(h hardware) *machine {
	s.t.Helper()
	n := s.machineNumber(h.name)
	s.mu.Lock()
	s.boots++
	boot := s.boots
	s.mu.Unlock()
	dir := filepath.Join(s.private, strconv.Itoa(boot))
	tap := fmt.Sprintf("tap%d", boot)
	must(s.t, os.Mkdir(dir, 0o700))
	bank, mac, mtu := "sha256", macAddress(n), 1460
	if h.ec2 {
		bank, mac, mtu = "sha384", ec2MACAddress(n), ec2MTU
	}
	s.runScript(fmt.Sprintf("ip tuntap add %s mode tap\nip link set %[1]s mtu %d master site up", tap, mtu))

	m := &machine{hardware: h, site: s, qmpSocket: filepath.Join(dir, "qmp")}
	args := []string{
		// An emulated AVX is slower than none.
		"-accel", "tcg", "-cpu", "Westmere,+rdrand", "-qmp", "unix:" + m.qmpSocket + ",server=on,wait=off",
		"-smbios", "type=1,serial=" + cmp.Or(h.host, h.name),
	}
	if h.tdxKernel != "" {
		args = append(args, readTDXDevices(s.t, h, dir, tap, mac)...)
	} else {
		m.tpm = startTPM(s.t, dir, bank)
		args = append(args, m.listDevices(tap, mac)...)
	}
	cmd := s.newCommand("qemu-system-x86_64", append(args, h.args...)...)
	var err error
	m.keyboard, err = cmd.StdinPipe()
	must(s.t, err)
	m.began = time.Now()
	m.process = startProcess(s.t, cmd, filepath.Join(s.logFolder(), fmt.Sprintf("%s-%d.log", h.name, boot)))
	return m
}

// listDevices returns QEMU's arguments for the machine's hardware.
func (m *machine) listDevices(tap, mac string) []string {
	h := m.hardware
	disk, serialPrefix, tpmDevice := "virtio-blk-pci", "", "tpm-tis"
	if h.ec2 {
		disk, serialPrefix, tpmDevice = "nvme", "vol0", "tpm-crb"
	} else if h.nvme {
		disk = "nvme"
	}
	args := []string{
		"-machine", "q35", "-m", strconv.Itoa(cmp.Or(h.memoryMiB, 1024)), "-nodefaults", "-display", "none", "-no-reboot", "-serial", "stdio",
		"-chardev", "socket,id=tpm,path=" + m.tpm.socket, "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", tpmDevice + ",tpmdev=tpm",
		"-netdev", "tap,id=net,script=no,downscript=no,ifname=" + tap, "-device", "virtio-net-pci,netdev=net,romfile=,mac=" + mac,
		"-drive", "if=none,id=image,format=raw,snapshot=on,file=" + h.image, "-device", disk + ",drive=image,bootindex=1,serial=" + serialPrefix + "image",
	}
	if h.ec2 {
		args = append(args, "-smbios", "type=1,manufacturer=Amazon EC2,product=t3.micro") // swtpm is as small as the TPM of this type
	}
	for i, file := range h.disks {
		id := "data"
		if i > 0 {
			id = fmt.Sprintf("disk%d", i)
		}
		args = append(args, "-drive", "if=none,format=raw,id="+id+",file="+file, "-device", disk+",drive="+id+",serial="+serialPrefix+id)
	}
	if h.bios != "" {
		args = append(args, "-bios", h.bios)
	} else {
		if h.variables == "" {
			h.variables = copyFile(m.site.t, firmwareVariables)
		}
		args = append(args, "-drive", "if=pflash,format=raw,readonly=on,file="+firmwareCode, "-drive", "if=pflash,format=raw,file="+h.variables)
	}
	return args
}

// readConsole returns what the first serial port has printed.
func (m *machine) readConsole() string { return m.Output() }

// typeIn writes to the first serial port.
func (m *machine) typeIn(text string) {
	_, err := io.WriteString(m.keyboard, text)
	must(m.t, err)
}

// sendBreak sends a BREAK on the first serial port.
func (m *machine) sendBreak() { m.runInMonitor("chardev-send-break serial0") }

func (m *machine) timeSinceBoot() time.Duration { return time.Since(m.began).Round(time.Second) }

// cutPower ends the machine at once. The disks lose what its kernel has not written.
func (m *machine) cutPower() { m.Kill() }

// shutDown presses the power button, as a cloud does, and waits until the machine is off.
func (m *machine) shutDown() {
	m.t.Helper()
	m.runInMonitor("system_powerdown")
	m.awaitPowerOff()
}

func (m *machine) awaitPowerOff() {
	m.t.Helper()
	select {
	case <-m.Done():
	case <-time.After(2 * time.Minute):
		m.t.Fatalf("%s ignores the power button; the consoles are in %s", m.hardware.name, m.site.logFolder())
	}
}

// runInMonitor gives a command to QEMU's human monitor, and returns the answer.
func (m *machine) runInMonitor(command string) string {
	m.t.Helper()
	conn, err := net.Dial("unix", m.qmpSocket)
	must(m.t, err)
	defer conn.Close()
	must(m.t, conn.SetDeadline(time.Now().Add(time.Minute)))
	line, err := json.Marshal(command)
	must(m.t, err)
	_, err = fmt.Fprintf(conn, `{"execute": "qmp_capabilities"} {"execute": "human-monitor-command", "arguments": {"command-line": %s}}`, line)
	must(m.t, err)
	for answers := json.NewDecoder(bufio.NewReader(conn)); ; {
		var answer struct{ Return, Error any }
		must(m.t, answers.Decode(&answer))
		if answer.Error != nil {
			m.t.Fatalf("QEMU's monitor refused %q: %v", command, answer.Error)
		}
		if text, ok := answer.Return.(string); ok {
			return text
		}
	}
}

// emptyDisk returns a sparse file of zeros.
func emptyDisk(t *testing.T, size int64) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "disk.raw")
	writeFile(t, name, "")
	must(t, os.Truncate(name, size))
	return name
}

// diskWith returns a disk with an ext4 file system that has the files of a folder.
func diskWith(t *testing.T, label, folder string) string {
	t.Helper()
	name := emptyDisk(t, 1<<30)
	runOnHost(t, exec.Command("/sbin/mkfs.ext4", "-q", "-L", label, "-d", folder, name))
	return name
}

// copyFile returns a sparse copy that the test may change.
func copyFile(t *testing.T, file string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), filepath.Base(file))
	runOnHost(t, exec.Command("cp", "--sparse=always", "--no-preserve=mode", file, name))
	return name
}
