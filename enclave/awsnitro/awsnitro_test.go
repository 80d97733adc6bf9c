package awsnitro

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/hf/nsm/request"
	"github.com/hf/nsm/response"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/fakenitro"
	"github.com/claviger/claviger/internal/tsm"
)

var bothKinds = []enclave.Kind{enclave.NitroTPM, enclave.Nitro}

func newWorld() *sim.World { return sim.NewWorld([32]byte{1}, nil) }

func newKernel(t *testing.T, world *sim.World, kind enclave.Kind) *fakenitro.Kernel {
	t.Helper()
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	signer, err := machine.Launch(sim.Image{Kind: kind, Name: "app"})
	if err != nil {
		t.Fatal(err)
	}
	if kind == enclave.Nitro {
		return fakenitro.Enclave(signer)
	}
	return fakenitro.Instance(signer)
}

func quoteOn(ctx context.Context, k tsm.Kernel, kind enclave.Kind, data [64]byte) ([]byte, error) {
	open := OpenInstance
	if kind == enclave.Nitro {
		open = OpenEnclave
	}
	tee, err := open(Config{Kernel: k})
	if err != nil {
		return nil, err
	}
	return tee.Quote(ctx, data)
}

func wantFault(t *testing.T, name string, err error, need, text string) {
	t.Helper()
	if fault, ok := errors.AsType[*tsm.Fault](err); !ok || fault.Need != need || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: %v; want the need %s and %q", name, err, need, text)
	}
}

// Several programs ask at once, and each gets a document that verifies. Nothing stays in the TPM.
func TestDocuments(t *testing.T) {
	t.Parallel()
	world := newWorld()
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range bothKinds {
		k := newKernel(t, world, kind)
		var programs sync.WaitGroup
		for n := range byte(3) {
			programs.Go(func() {
				data := [64]byte{n, 63: 1}
				raw, err := quoteOn(t.Context(), k, kind, data)
				if err != nil {
					t.Error(err)
					return
				}
				q, _ := attest.ParseEvidence(raw) // Quote has parsed it
				if v, err := verifier.Verify(q, nil, world.Now()); err != nil || v.Claims().ReportData != data || string(v.Claims().TEE) != string(kind) {
					t.Errorf("Verify on %s: %v, want claims with that kind and the requested report data", kind, err)
				}
			})
		}
		programs.Wait()
		if len(k.TPM.Indexes) != 0 {
			t.Errorf("left in the TPM: %v", k.TPM.Indexes)
		}
	}
}

func TestMessagesMatchNSMLibrary(t *testing.T) {
	t.Parallel()
	data := [64]byte{0xff, 0xc3, 63: 0x80}
	theirs, err := cbor.Marshal((&request.Attestation{UserData: data[:]}).Encoded())
	if ours := encodeRequest(data); err != nil || !bytes.Equal(ours, theirs) {
		t.Errorf("%x, and hf/nsm sends %x: %v", ours, theirs, err)
	}
	k := newKernel(t, newWorld(), enclave.Nitro)
	var answer, refusal response.Response
	if err := errors.Join(cbor.Unmarshal(k.Answer(theirs), &answer), cbor.Unmarshal(k.Answer(nil), &refusal)); err != nil || answer.Attestation == nil || refusal.Error != response.ECInvalidOperation {
		t.Errorf("hf/nsm reads the fake's answers as %+v and %+v: %v", answer, refusal, err)
	}
}

// Quote refuses each wrong response of the device. The table's keys are texts that the errors must contain.
func TestWrongAnswers(t *testing.T) {
	t.Parallel()
	world, data := newWorld(), [64]byte{1}
	for i, kind := range bothKinds {
		good := newKernel(t, world, kind).Answer
		whole := good(encodeRequest(data))
		for want, answer := range map[string][]byte{
			"requested report data":        good(encodeRequest([64]byte{2})),
			"its kind is":                  newKernel(t, world, bothKinds[1-i]).Answer(encodeRequest(data)),
			`"InvalidOperation"`:           good(nil),
			"has no document":              encodeRequest(data),
			"cannot parse":                 {0x5a, 0, 1, 0, 0},
			"invalid attestation document": bytes.Replace(whole, []byte("module_id"), []byte("module_ix"), 1),
		} {
			k := newKernel(t, world, kind)
			k.Answer = func([]byte) []byte { return answer }
			if raw, err := quoteOn(t.Context(), k, kind, data); raw != nil || !errors.Is(err, ErrDocument) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v; want %s", kind, err, want)
			} else if e, _ := errors.AsType[*documentError](err); want == "invalid attestation document" && !bytes.Contains(e.RejectedQuote(), []byte("module_ix")) {
				t.Errorf("%s: the error lacks the document", kind)
			}
		}
	}
}

func TestInstanceNamesTheCause(t *testing.T) {
	t.Parallel()
	type kernel = *fakenitro.Kernel
	// refuse makes the TPM answer a command with an error code. The commands are NV_DefineSpace (0x12a), NV_Write (0x137), NV_Read (0x14e) and
	// AWS's own (0x20000001). The codes are TPM_RC_NV_SPACE (0x14b), BAD_AUTH (0x9a2), LOCKOUT (0x921), COMMAND_CODE (0x143) and FAILURE
	// (0x101).
	refuse := func(command, code uint32) func(kernel) {
		return func(k kernel) { k.TPM.Refusals = map[uint32]uint32{command: code} }
	}
	noTPM := func(k kernel) { clear(k.Devices); delete(k.Files, "/sys/class/tpm/tpm0") }
	world := newWorld()
	for name, c := range map[string]struct {
		change     func(kernel)
		need, text string
	}{
		"a laptop":       {func(k kernel) { k.Files["/sys/class/dmi/id/sys_vendor"] = "LENOVO" }, tsm.NeedGuest, "not an EC2 instance"},
		"no UEFI":        {func(k kernel) { noTPM(k); delete(k.Files, "/sys/firmware/efi") }, tsm.NeedUEFI, "without UEFI"},
		"no TPM":         {noTPM, tsm.NeedDevice, "--tpm-support v2.0"},
		"an old unit":    {func(k kernel) { clear(k.Devices) }, tsm.NeedRights, "DeviceAllow="},
		"a user":         {func(k kernel) { k.Devices[tpmDevice] = syscall.EACCES }, tsm.NeedRights, "only root"},
		"a t3":           {func(k kernel) { k.TPM.MaxIndex = 2048 }, tsm.NeedRoom, "as on a t3"},
		"a full TPM":     {refuse(0x12a, 0x14b), tsm.NeedRoom, "memory is full"},
		"an owner":       {refuse(0x12a, 0x9a2), tsm.NeedRights, "has a password"},
		"a lockout":      {refuse(0x137, 0x921), tsm.NeedQuote, "is locked"},
		"no command":     {refuse(0x20000001, 0x143), tsm.NeedQuote, "does not support AWS's attestation command"},
		"a failing read": {refuse(0x14e, 0x101), tsm.NeedQuote, "reading the response"},
	} {
		k := newKernel(t, world, enclave.NitroTPM)
		c.change(k)
		_, err := quoteOn(t.Context(), k, enclave.NitroTPM, [64]byte{})
		wantFault(t, name, err, c.need, c.text)
		if len(k.TPM.Indexes) != 0 {
			t.Errorf("%s: left in the TPM: %v", name, k.TPM.Indexes)
		}
	}
}

// Quote removes an NV index that an earlier crash has left in the TPM, but never another program's index.
func TestLeftovers(t *testing.T) {
	t.Parallel()
	k := newKernel(t, newWorld(), enclave.NitroTPM)
	k.TPM.Refusals = map[uint32]uint32{0x122: 0x101} // NV_UndefineSpace fails, so the index stays, as after a crash
	if _, err := quoteOn(t.Context(), k, enclave.NitroTPM, [64]byte{1}); err != nil || len(k.TPM.Indexes) != 1 {
		t.Fatalf("a quote without cleanup left the indexes %v, error %v; want one index and no error", k.TPM.Indexes, err)
	}
	k.TPM.Refusals = nil
	if _, err := quoteOn(t.Context(), k, enclave.NitroTPM, [64]byte{2}); err != nil || len(k.TPM.Indexes) != 0 {
		t.Errorf("after a crash: %v", err)
	}
	k.TPM.Indexes[uint32(messageIndex)] = &fakenitro.Index{Data: []byte("another program's")}
	_, err := quoteOn(t.Context(), k, enclave.NitroTPM, [64]byte{3})
	wantFault(t, "a foreign index", err, tsm.NeedRoom, "another program uses")
	if len(k.TPM.Indexes) != 1 {
		t.Error("a foreign index is removed")
	}
}

// Another program has the TPM open. Quote waits until that program closes it, the caller's deadline passes, or busyLimit is reached.
func TestBusyDevice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := newKernel(t, newWorld(), enclave.NitroTPM)
		other, err := k.Open(tpmDevice)
		if err != nil {
			t.Fatal(err)
		}
		quote := func(limit, want time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			begun := time.Now()
			_, err := quoteOn(ctx, k, enclave.NitroTPM, [64]byte{})
			if took := time.Since(begun); took < want || took > want+busyPause {
				t.Errorf("took %s, want %s", took, want)
			}
			return err
		}
		if err := quote(time.Second, time.Second); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a deadline: %v", err)
		}
		wantFault(t, "for ever", quote(time.Hour, busyLimit), tsm.NeedRights, "fuser /dev/tpm0")
		time.AfterFunc(time.Second, func() { _ = other.Close() })
		if err := quote(time.Hour, time.Second); err != nil {
			t.Errorf("after the other program: %v", err)
		}
	})
}

// The host of another kind of confidential VM could emulate AWS's devices, and relay genuine documents of its own instance. So the devices are
// refused in such a VM, and also if the files that would reveal one cannot be read.
func TestRelayedDeviceIsRefused(t *testing.T) {
	t.Parallel()
	world := newWorld()
	for want, change := range map[string]func(files map[string]string){
		"Intel TDX":             func(f map[string]string) { f["/proc/cpuinfo"] = "flags\t: fpu tdx_guest\n" },
		"AMD SEV-SNP":           func(f map[string]string) { f["/sys/devices/platform/sev-guest"] = "" },
		"Hyper-V":               func(f map[string]string) { f["/sys/bus/vmbus"] = "" },
		"open /proc/cpuinfo":    func(f map[string]string) { delete(f, "/proc/cpuinfo") },
		"/sys/devices/platform": func(f map[string]string) { delete(f, "/sys/devices/platform") },
		"/sys/bus":              func(f map[string]string) { delete(f, "/sys/bus") },
	} {
		for _, kind := range bothKinds {
			k := newKernel(t, world, kind)
			change(k.Files)
			_, err := quoteOn(t.Context(), k, kind, [64]byte{})
			wantFault(t, string(kind), err, tsm.NeedGuest, want)
		}
	}
}
