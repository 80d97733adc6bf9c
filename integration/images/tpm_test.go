//go:build linux

package images

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// tpm is a proxy between QEMU and swtpm, which serves only one client. It lets the test read the PCRs, although an image has no login.
type tpm struct {
	socket string // for QEMU

	mu       sync.Mutex // one command at a time
	control  net.Conn
	commands net.Conn
}

func startTPM(t *testing.T, dir, bank string) *tpm {
	t.Helper()
	// The emulated firmware would hash the image once for each bank.
	runOnHost(t, exec.Command("swtpm_setup", "--tpm2", "--tpmstate", dir, "--pcr-banks", bank, "--config", "/dev/null"))
	control, commands := filepath.Join(dir, "control"), filepath.Join(dir, "commands")
	swtpm := startProcess(t, exec.Command("swtpm", "socket", "--tpm2", "--tpmstate", "dir="+dir,
		"--ctrl", "type=unixio,path="+control, "--server", "type=unixio,path="+commands), "")
	connect := func(socket string) net.Conn {
		for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
			conn, err := net.Dial("unix", socket)
			if err == nil {
				t.Cleanup(func() { conn.Close() })
				return conn
			}
			if !swtpm.Lives() || time.Since(began) > time.Minute {
				t.Fatalf("swtpm: %v\n%s", err, swtpm.Output())
			}
		}
	}
	p := &tpm{socket: filepath.Join(dir, "tpm"), control: connect(control), commands: connect(commands)}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: p.socket})
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		if qemu, err := listener.AcceptUnix(); err == nil {
			p.relayControl(qemu)
		}
	}()
	return p
}

// relayControl passes the control channel on until QEMU ends. It answers two commands itself, whose numbers are in swtpm's tpm_ioctl.h.
func (p *tpm) relayControl(qemu *net.UnixConn) {
	const shutdown, setDataFD = 0x03, 0x10
	defer qemu.Close()
	go io.Copy(qemu, p.control)
	message, rights := make([]byte, 4096), make([]byte, syscall.CmsgSpace(4))
	for {
		n, rightsLen, _, _, err := qemu.ReadMsgUnix(message, rights)
		if err != nil || n < 4 {
			return
		}
		switch binary.BigEndian.Uint32(message) {
		case setDataFD:
			parsed, _ := syscall.ParseSocketControlMessage(rights[:rightsLen])
			files, _ := syscall.ParseUnixRights(&parsed[0])
			go p.relayCommands(os.NewFile(uintptr(files[0]), "commands"))
			fallthrough
		case shutdown: // the registers stay readable
			_, err = qemu.Write(make([]byte, 4))
		default:
			_, err = p.control.Write(message[:n])
		}
		if err != nil {
			return
		}
	}
}

func (p *tpm) relayCommands(qemu io.ReadWriteCloser) {
	defer qemu.Close()
	for {
		message, err := readTPMMessage(qemu)
		if err == nil {
			message, err = p.Send(message)
		}
		if err == nil {
			_, err = qemu.Write(message)
		}
		if err != nil {
			return
		}
	}
}

// Send gives the TPM one command, and returns its response.
func (p *tpm) Send(command []byte) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := p.commands.Write(command); err != nil {
		return nil, err
	}
	return readTPMMessage(p.commands)
}

// readTPMMessage reads a command or a response. Both begin with a tag of 2 bytes and their size.
func readTPMMessage(r io.Reader) ([]byte, error) {
	message := make([]byte, 8192)
	if _, err := io.ReadFull(r, message[:6]); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint32(message[2:]))
	if size < 6 || size > len(message) {
		return nil, errors.New("this is no message of a TPM")
	}
	_, err := io.ReadFull(r, message[6:size])
	return message[:size], err
}

// readPCRs returns PCR 0 to 15 of the machine's bank, in hex. It also works after the machine has ended.
func (m *machine) readPCRs() map[int]string {
	m.t.Helper()
	values := map[int]string{}
	bank := tpm2.TPMAlgSHA256
	if m.hardware.ec2 {
		bank = tpm2.TPMAlgSHA384
	}
	for pcr := range 16 {
		read, err := tpm2.PCRRead{PCRSelectionIn: tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{
			{Hash: bank, PCRSelect: tpm2.PCClientCompatible.PCRs(uint(pcr))},
		}}}.Execute(m.tpm)
		must(m.t, err)
		values[pcr] = hex.EncodeToString(read.PCRValues.Digests[0].Buffer)
	}
	return values
}

// expectedRegisters returns the PCRs that 'claviger measure' computes. The kind azure has the bank SHA-256.
func expectedRegisters(t *testing.T, img *image) map[int]string {
	t.Helper()
	out := runOnHost(t, exec.Command(buildCommand(t, "claviger"), "measure", img.efi, "--disk", img.raw, "--kind", "azure"))
	values := map[int]string{}
	for _, row := range regexp.MustCompile(`(?m)^PCR ?(\d+) +([0-9a-f]{64})`).FindAllStringSubmatch(out, -1) {
		pcr, _ := strconv.Atoi(row[1])
		values[pcr] = row[2]
	}
	for _, pcr := range []int{4, 9, 11, 12} {
		if values[pcr] == "" {
			t.Fatalf("claviger measure names no PCR%d:\n%s", pcr, out)
		}
	}
	return values
}

// checkRegisters compares the PCRs of this boot with those that 'claviger measure' predicts for the image.
func (m *machine) checkRegisters(img *image) {
	m.t.Helper()
	expected := expectedRegisters
	if m.hardware.ec2 {
		expected = expectedOnEC2
	}
	got, want := m.readPCRs(), expected(m.t, img)
	pcrs := slices.Sorted(maps.Keys(want))
	equal := true
	for _, pcr := range pcrs {
		if got[pcr] != want[pcr] {
			equal = false
			m.t.Errorf("%s has PCR%d %s, but claviger measure says %s", m.hardware.name, pcr, got[pcr], want[pcr])
		}
	}
	if equal {
		m.site.addToTranscript("# %s: PCRs %v are as 'claviger measure' says", m.hardware.name, pcrs)
	}
}
