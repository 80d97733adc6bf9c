package platform

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/tsm"
)

// guest is the kernel of a TDX guest, which gets its quotes from a simulated TD. The fields from foreign to provider inject faults.
type guest struct {
	tee                  enclave.TEE
	foreign, unmounted   bool   // the CPU lacks the tdx_guest flag; configfs is not mounted
	mkdir, device, quote error  // the errors of creating a report entry, of /dev/tdx_guest, and of reading a quote
	provider             string // empty: tdx_guest

	data    [64]byte
	written int
}

func (g *guest) Mkdir(name string) error {
	if g.mkdir != nil {
		return &fs.PathError{Op: "mkdir", Path: name, Err: g.mkdir}
	}
	g.written = 0
	return nil
}

func (g *guest) Remove(string) error { return nil }

func (g *guest) Write(_ string, data []byte) error {
	g.written++
	copy(g.data[:], data)
	return nil
}

func (g *guest) Read(name string, limit int) ([]byte, error) {
	var out string
	switch base := path.Base(name); {
	case base == "cpuinfo" && g.foreign:
		out = "flags : fpu sse\n"
	case base == "cpuinfo":
		out = "flags : fpu tdx_guest\n"
	case base == "mounts" && !g.unmounted:
		out = "none /sys/kernel/config configfs rw 0 0\n"
	case base == "mounts":
		out = "none / ext4 rw 0 0\n"
	case base == "osrelease":
		out = "6.1.0-test\n"
	case base == "provider" && g.provider != "":
		out = g.provider
	case base == "provider":
		out = "tdx_guest\n"
	case base == "generation":
		out = string(rune('0' + g.written))
	case base == "outblob" && g.quote != nil:
		return nil, &fs.PathError{Op: "read", Path: name, Err: g.quote}
	case base == "outblob":
		raw, err := g.tee.Quote(context.Background(), g.data)
		return raw, err
	default:
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
	}
	return []byte(out)[:min(len(out), limit)], nil
}

func (g *guest) Open(name string) (io.ReadWriteCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// Ioctl returns a TDREPORT_STRUCT. It copies the fields ATTRIBUTES to RTMR3 from offset 168 of a quote to offset 512 of the report.
func (g *guest) Ioctl(name string, _ uintptr, buffer []byte, _ ...tsm.Pointer) error {
	if name != "/dev/tdx_guest" {
		return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	if g.device != nil {
		return &fs.PathError{Op: "open", Path: name, Err: g.device}
	}
	quote, err := g.tee.Quote(context.Background(), [64]byte(buffer))
	if err == nil {
		copy(buffer[64+512:], quote[168:][:400])
	}
	return err
}

func simulatedTD(t *testing.T) (*sim.World, enclave.TEE) {
	t.Helper()
	world := sim.NewWorld([32]byte{1}, nil)
	m, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	tee, err := m.Launch(sim.Image{Kind: enclave.TDX, Name: "app"})
	if err != nil {
		t.Fatal(err)
	}
	return world, tee
}

// Look names the missing requirement and its remedy. Earlier checks are met, and later ones are unknown.
func TestLookSaysWhatIsMissing(t *testing.T) {
	t.Parallel()
	_, tee := simulatedTD(t)
	for name, c := range map[string]struct {
		kernel guest
		need   string
		remedy string
	}{
		"nothing":              {guest{}, "", ""},
		"a laptop":             {guest{foreign: true, mkdir: syscall.ENOENT}, tsm.NeedGuest, "use a machine of that type"},
		"an AMD guest":         {guest{provider: "sev_guest"}, tsm.NeedGuest, "not an Intel TDX guest"},
		"configfs":             {guest{unmounted: true, mkdir: syscall.ENOENT}, tsm.NeedConfigfs, "mount -t configfs configfs /sys/kernel/config"},
		"the module, or Linux": {guest{mkdir: syscall.ENOENT}, tsm.NeedConfigfs, `modprobe tdx_guest'; if there is none, install it (Ubuntu: linux-modules-extra), or boot Linux 6.7 or later; this is "6.1.0-test"`},
		"the capability":       {guest{mkdir: syscall.EACCES}, tsm.NeedRights, "CAP_DAC_OVERRIDE"},
		"a line of the unit":   {guest{mkdir: syscall.EROFS}, tsm.NeedRights, "ReadWritePaths="},
		"the driver":           {guest{mkdir: syscall.ENXIO}, tsm.NeedDriver, "modprobe tdx_guest"},
		"the device":           {guest{device: syscall.ENOENT}, tsm.NeedDevice, "DeviceAllow="},
		"the host's service":   {guest{quote: syscall.ETIMEDOUT}, tsm.NeedQuote, "qgsd"},
		"something else":       {guest{quote: syscall.ENOMEM}, tsm.NeedQuote, ""},
	} {
		c.kernel.tee = tee
		var r *Report
		for _, one := range Look(t.Context(), Options{Kernel: &c.kernel}, [64]byte{7}) {
			if one.Kind == "tdx" {
				r = &one
			} else if one.Ready() {
				t.Errorf("%s: it is a %s, too", name, one.Title)
			}
		}
		if r == nil || r.Ready() != (c.need == "") {
			t.Fatalf("%s: TDX report = %+v, want ready: %t", name, r, c.need == "")
		}
		want := Met
		for _, check := range r.Checks {
			if check.Name == c.need {
				if check.State != Missing || !strings.Contains(check.Remedy, c.remedy) || check.Reason == "" {
					t.Errorf("%s: %+v; want %q", name, check, c.remedy)
				}
				want = Unknown
			} else if check.State != want || check.Remedy != "" {
				t.Errorf("%s: %+v; want %s", name, check, want)
			}
		}
		if c.need != "" && want != Unknown {
			t.Errorf("%s: no check is called %s", name, c.need)
		}
	}
}

// laptop is a kernel with the usual directories, and no TEE.
type laptop struct{ guest }

func (k *laptop) Read(name string, limit int) ([]byte, error) {
	if name == "/sys/devices/platform" {
		return nil, &fs.PathError{Op: "read", Path: name, Err: syscall.EISDIR}
	}
	return k.guest.Read(name, limit)
}

// On a machine without a TEE, the first check of every kind fails and has a remedy.
func TestLookOnALaptop(t *testing.T) {
	t.Parallel()
	for _, r := range Look(t.Context(), Options{Kernel: &laptop{guest{foreign: true, unmounted: true, mkdir: syscall.ENOENT}}}, [64]byte{}) {
		if first := r.Checks[0]; r.Ready() || first.State != Missing || first.Remedy == "" {
			t.Errorf("%s: checks = %+v, want the first one missing, with a remedy", r.Kind, r.Checks)
		}
	}
}

// A process finds its TEE, and its evidence passes under the root that it was opened with. Without a TEE the error has the checks.
func TestOpen(t *testing.T) {
	t.Parallel()
	world, tee := simulatedTD(t)
	p, err := Open(Options{Kernel: &guest{tee: tee}, Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	p.Collateral = world.Collateral
	e, err := p.Evidence(t.Context(), [64]byte{3})
	if err != nil || p.TEE.Kind() != enclave.TDX {
		t.Fatalf("Evidence: error %v; want none, from a TDX guest", err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: p.Root})
	if err != nil {
		t.Fatal(err)
	}
	quote, err := attest.Parse(e.Quote)
	if err != nil {
		t.Fatal(err)
	}
	collateral, err := attest.ParseCollateral(e.Collateral)
	if err != nil {
		t.Fatal(err)
	}
	if v, err := verifier.Verify(quote, collateral, world.Now()); err != nil || v.Claims().ReportData != [64]byte{3} {
		t.Errorf("Verify: error %v; want none, and the requested report data", err)
	}
	if real, err := Open(Options{Kernel: &guest{tee: tee}}); err != nil || real.Root.ID() != attest.IntelRoot().ID() || real.Root.Simulated {
		t.Errorf("without a word about roots it is not Intel's: %v", err)
	}
	p, err = Open(Options{Kernel: &guest{device: syscall.ENOENT}, Root: world.Root()})
	missing, ok := errors.AsType[*MissingError](err)
	if p != nil {
		t.Error("Open without the device returned a platform, want nil")
	}
	if !ok {
		t.Fatalf("Open without the device: %v, want a MissingError", err)
	}
	if missing.Kind != "tdx" {
		t.Errorf("the missing kind is %q, want tdx", missing.Kind)
	}
	if !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("Open without the device: %v, want ErrUnsupported", err)
	}
	if !strings.Contains(err.Error(), "/dev/tdx_guest") {
		t.Errorf("Open without the device: %v, want it to name /dev/tdx_guest", err)
	}
}

type openedTEE struct{ enclave.TEE }

// openTEE returns the first supported kind that opens. If none does, the error is about the kind that got past the "guest" check, or else
// lists all that were tried.
func TestKindsAreTriedInOrder(t *testing.T) {
	t.Parallel()
	one := func(name string, built bool, fails string) kind {
		return kind{name: name, title: "machine of type " + name, supported: built, needs: []need{{"guest", "g"}, {"driver", "d"}, {"quote", "q"}}, open: func(*Options) (enclave.TEE, error) {
			if fails == "" {
				return openedTEE{}, nil
			}
			return nil, &tsm.Fault{Need: fails, Remedy: "mend " + name, Err: enclave.ErrUnsupported}
		}}
	}
	if tee, err := openTEE([]kind{one("a", false, ""), one("b", true, "guest")}, nil); tee != nil || err == nil {
		t.Errorf("a kind that this program was not built for: %v, %v", tee, err)
	}
	if tee, err := openTEE([]kind{one("a", false, "")}, nil); tee != nil || !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("a program for no kind: %v, %v", tee, err)
	}
	if tee, err := openTEE([]kind{one("a", true, "driver"), one("b", true, "")}, nil); tee == nil || err != nil {
		t.Errorf("the second: %v", err)
	}
	for _, list := range [][]kind{{one("a", true, "guest"), one("b", true, "driver")}, {one("b", true, "driver"), one("a", true, "guest")}} {
		_, err := openTEE(list, nil)
		if m, ok := errors.AsType[*MissingError](err); !ok || m.Kind != "b" || strings.Contains(err.Error(), "mend a") {
			t.Errorf("it looks like b: %v", err)
		}
	}
	if _, err := openTEE([]kind{one("a", true, "guest"), one("b", true, "guest")}, nil); !strings.Contains(err.Error(), "no TEE was found (tried: machine of type a, machine of type b)") {
		t.Errorf("it looks like neither: %v", err)
	}
}
