package guestimage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	ownProgram   = "claviger"
	guestProgram = "claviger-guest"
	qemuProgram  = "qemu-system-x86_64"
	firmwareFile = "/usr/share/ovmf/OVMF.fd" // as in deploy/image/boot
)

// findPrograms checks that this machine can build an image, and also boot it if it is for development. It returns the paths of
// Claviger's binaries by their names. Its error names everything that is missing.
func findPrograms(development bool) (map[string]string, error) {
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		return nil, errors.New("building and booting an image need Linux on x86-64; on this machine, use 'claviger guest check'")
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	programs := map[string]string{ownProgram: self}
	var remedies []string
	if !development {
		programs[guestProgram], err = findGuestProgram(self)
		if err != nil {
			remedies = append(remedies, "install "+guestProgram+" in "+filepath.Dir(self))
		}
	}
	if packages := missingPackages(development); len(packages) > 0 {
		remedies = append(remedies, "run as root: apt install "+strings.Join(packages, " "))
	}
	if len(remedies) > 0 {
		return nil, fmt.Errorf("some programs are missing, so %s", strings.Join(remedies, ", and "))
	}
	return programs, nil
}

// findGuestProgram looks beside this program, and then in PATH.
func findGuestProgram(self string) (string, error) {
	beside := filepath.Join(filepath.Dir(self), guestProgram)
	if isInstalled(beside) {
		return beside, nil
	}
	return exec.LookPath(guestProgram)
}

func missingPackages(toBoot bool) []string {
	var packages []string
	if os.Geteuid() != 0 && !isInstalled("sudo") {
		packages = append(packages, "sudo")
	}
	if !isInstalled("mmdebstrap") {
		packages = append(packages, "mmdebstrap")
	}
	if toBoot && !isInstalled(qemuProgram) {
		packages = append(packages, "qemu-system-x86")
	}
	if toBoot && !exists(firmwareFile) {
		packages = append(packages, "ovmf")
	}
	return packages
}

func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

var virtualizationFlag = lazyregexp.New(`(?m)^flags\s*:.* (vmx|svm)( |$)`)

// checkKVM returns the reason why QEMU cannot use KVM, or nil. Some VMs have a /dev/kvm that cannot run an ordinary guest, so
// the device alone proves nothing.
func checkKVM(ctx context.Context) error {
	processors, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return err
	}
	if !virtualizationFlag.Match(processors) {
		return errors.New("the processor offers no virtualization")
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	probe := exec.CommandContext(ctx, qemuProgram, "-accel", "kvm", "-cpu", "host", "-nodefaults", "-display", "none", "-S", "-monitor", "stdio")
	probe.Stdin = strings.NewReader("quit\n")
	if err := probe.Run(); err != nil {
		return errors.New("QEMU cannot use /dev/kvm, which usually needs membership of the group kvm")
	}
	return nil
}
