//go:build linux

package images

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// readTDXUnit returns a setting of the unit that docs/how-to/tdx.md installs.
func readTDXUnit(t *testing.T, setting string) string {
	t.Helper()
	unit := readFile(t, filepath.Join(checkout, "deploy/tdx/claviger-vm@.service"))
	return mustFind(t, strings.ReplaceAll(unit, "\\\n", ""), `(?m)^`+setting+`=-?(.*)`)
}

// readTDXDevices returns the unit's arguments for QEMU, with the test's files and network. It leaves out those that need TDX.
func readTDXDevices(t *testing.T, h hardware, dir, tap, mac string) []string {
	t.Helper()
	const needsTDX = `^qemu-system-x86_64 +-accel kvm -cpu host -machine confidential-guest-support=\S+ +-object '\S+'`
	args := strings.Fields(mustFind(t, readTDXUnit(t, "ExecStart"), needsTDX+`(.*)`))
	standIns := strings.NewReplacer(
		"previous.raw", emptyDisk(t, 0),
		"../OVMF.fd", "/usr/share/ovmf/OVMF.fd",
		"claviger.efi", h.tdxKernel,
		"claviger.raw", h.image,
		"data.raw", h.disks[0],
		"unix:monitor", "unix:"+filepath.Join(dir, "monitor"),
		"claviger-%i", tap,
		"52:54:00:71:00:%i", mac,
	)
	for i, arg := range args {
		args[i] = standIns.Replace(arg)
	}
	return args
}

// stopAsTheTDXUnitDoes runs the unit's ExecStop. systemd kills QEMU when that command returns, so the shutdown must be complete by then.
func (m *machine) stopAsTheTDXUnitDoes() {
	m.t.Helper()
	stop := exec.Command("sh", "-c", readTDXUnit(m.t, "ExecStop"))
	stop.Dir = filepath.Dir(m.qmpSocket)
	runOnHost(m.t, stop)
	m.cutPower()
	m.waitFor(`reboot: Power down`)
}
