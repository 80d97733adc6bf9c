package tsm

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"
)

// machine has files, and no configfs.
type machine struct {
	Kernel
	files map[string]string
}

func (machine) Mkdir(name string) error {
	return &fs.PathError{Op: "mkdir", Path: name, Err: syscall.ENOENT}
}

func (m machine) Read(name string, _ int) ([]byte, error) {
	text, there := m.files[name]
	if !there {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	return []byte(text), nil
}

// Flag and Sign distinguish the wrong kind of machine from a misconfigured guest. If neither is readable, the error does not
// blame the machine.
func TestWrongMachineIsDiagnosed(t *testing.T) {
	t.Parallel()
	flag, sign := Provider{Flag: "tdx_guest"}, Provider{Sign: "/sys/devices/platform/sev-guest"}
	for name, c := range map[string]struct {
		provider Provider
		files    map[string]string
		need     string
	}{
		"no flag":        {flag, map[string]string{"/proc/cpuinfo": "vendor_id : x\nflags : fpu\n"}, NeedGuest},
		"the flag":       {flag, map[string]string{"/proc/cpuinfo": "flags : fpu tdx_guest\n"}, NeedConfigfs},
		"no flags":       {flag, map[string]string{"/proc/cpuinfo": "processor : 0\n"}, NeedConfigfs},
		"no /proc":       {flag, nil, NeedConfigfs},
		"no sign":        {sign, map[string]string{"/sys/devices/platform": ""}, NeedGuest},
		"the sign":       {sign, map[string]string{"/sys/devices/platform": "", "/sys/devices/platform/sev-guest": ""}, NeedConfigfs},
		"no /sys":        {sign, nil, NeedConfigfs},
		"nothing to see": {Provider{}, map[string]string{"/proc/cpuinfo": "flags : fpu\n", "/sys/devices/platform": ""}, NeedConfigfs},
	} {
		err := Reports{machine{files: c.files}, c.provider}.Probe()
		if fault, ok := errors.AsType[*Fault](err); !ok || fault.Need != c.need || !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: %v; want %s", name, err, c.need)
		}
	}
}
