package azurevm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/tsm"
)

// vm is a simulated VM: its kernel has one device, and the services of its host answer without a network.
type vm struct {
	tsm.Kernel // nil: nothing else is asked for
	pki        *simpki.PKI
	state      simpki.AzureVM
	paravisor  simpki.Paravisor
	open       func() (io.ReadWriteCloser, error)
	service    func(r *http.Request) (any, error) // nil: as Azure's
	vendor     string                             // of the firmware
	flags      string                             // of the processor
	sevGuest   error                              // the error of reading /sys/devices/platform/sev-guest; nil means ENOENT

	renew    func()    // makes the paravisor's next report; nil: it makes none after the first
	renewed  time.Time // when it made the last one
	userData []byte    // the guest's index; nil until the guest defines it
	onRead   func(offset int)
}

func (v *vm) Read(name string, _ int) ([]byte, error) {
	switch name {
	case "/sys/class/dmi/id/sys_vendor":
		return []byte(v.vendor), nil
	case "/proc/cpuinfo":
		return []byte("flags\t: fpu " + v.flags + "\n"), nil
	case "/sys/devices/platform/sev-guest":
		return nil, cmp.Or[error](v.sevGuest, syscall.ENOENT)
	}
	return nil, syscall.EISDIR
}

func newVM(t *testing.T, tee attest.TEE) *vm {
	t.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{5}, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	v := &vm{pki: pki, state: simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 11: {11}}}}
	if tee == attest.AzureSNP {
		v.state.SNP = &snp.Report{Measurement: [48]byte{1}}
	} else {
		v.state.TD = &tdx.Body{MRTD: [48]byte{1}}
	}
	ak, err := pki.AK()
	if err != nil {
		t.Fatal(err)
	}
	machine := v.newPlatform(t, "m")
	v.renew = func() {
		if v.paravisor, err = machine.Paravisor(v.state, &ak.PublicKey); err != nil {
			t.Error(err)
		}
	}
	v.renew()
	v.open = func() (io.ReadWriteCloser, error) { return &fakeTPM{vm: v}, nil }
	return v
}

func (v *vm) newPlatform(t *testing.T, name string) *simpki.Platform {
	t.Helper()
	m, err := v.pki.Platform(simpki.PlatformConfig{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (v *vm) Open(name string) (io.ReadWriteCloser, error) {
	if name != Device {
		return nil, fs.ErrNotExist
	}
	return v.open()
}

// RoundTrip answers as the host's services do.
func (v *vm) RoundTrip(r *http.Request) (*http.Response, error) {
	answer := v.service
	if answer == nil {
		answer = v.serveAsAzure
	}
	body, err := answer(r)
	if err != nil {
		return nil, err
	}
	raw, err := json.Marshal(body)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(raw))}, err
}

func (v *vm) serveAsAzure(r *http.Request) (any, error) {
	encoded := func(der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	switch {
	case r.URL.String() == certificateURL && r.Header.Get("Metadata") == "true":
		return map[string]string{"vcekCert": encoded(v.paravisor.Leaf), "certificateChain": encoded(v.paravisor.Issuer)}, nil
	case r.URL.String() == quoteURL && r.Method == http.MethodPost:
		var request struct{ Report string }
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			return nil, err
		}
		if raw, err := base64.RawURLEncoding.DecodeString(request.Report); err != nil || !bytes.Equal(raw, v.paravisor.TDReport) {
			return nil, errors.New("another TDREPORT")
		}
		return map[string]string{"quote": base64.URLEncoding.EncodeToString(append(bytes.Clone(v.paravisor.TDQuote), make([]byte, 70)...))}, nil
	}
	return nil, errors.New("unexpected request " + r.URL.String())
}

// fakeTPM fakes the TPM commands that this package uses.
type fakeTPM struct {
	vm     *vm
	answer bytes.Buffer
}

func (*fakeTPM) Close() error                 { return nil }
func (c *fakeTPM) Read(b []byte) (int, error) { return c.answer.Read(b) }

// Write takes one command: tag, size, code, handles, the authorisation if the tag says so, and parameters.
func (c *fakeTPM) Write(b []byte) (int, error) {
	be := binary.BigEndian
	tag, code, rest := be.Uint16(b), be.Uint32(b[6:]), b[10:]
	sized := func(data []byte) []byte { return append(be.AppendUint16(nil, uint16(len(data))), data...) }
	name := append([]byte{0, 0x0b}, make([]byte, 32)...)
	status, out := uint32(0), []byte(nil)
	parameters := func(handles int) []byte {
		p := rest[4*handles:]
		return p[4+be.Uint32(p):] // behind the authorisation
	}
	switch code {
	case 0x169: // NV_ReadPublic
		// Index 0x01400001 has the paravisor's report, and 0x01400002 the guest's user data.
		index, size := be.Uint32(rest), 2600
		if index == 0x01400002 && c.vm.userData != nil {
			size = len(c.vm.userData)
		} else if index != 0x01400001 {
			status = 0x18b // TPM_RC_HANDLE
			break
		}
		public := be.AppendUint32(nil, index)
		public = append(public, 0, 0x0b, 0, 0, 0, 0, 0, 0) // SHA-256, no attributes, no policy
		public = be.AppendUint16(public, uint16(size))
		out = append(sized(public), sized(name)...)
	case 0x12a: // NV_DefineSpace, without a password and without a policy
		public := parameters(1)[4:]
		const ownerRead = 1 << 17 // the paravisor refuses an index without it
		if be.Uint32(public) != 0x01400002 || be.Uint32(public[6:])&ownerRead == 0 {
			status = 0x2c2 // TPM_RC_ATTRIBUTES
			break
		}
		c.vm.userData = make([]byte, be.Uint16(public[12:]))
	case 0x137: // NV_Write
		p := parameters(2)
		if data := p[2 : 2+be.Uint16(p)]; be.Uint32(rest[4:]) != 0x01400002 || len(data) > len(c.vm.userData) {
			status = 0x146 // TPM_RC_NV_RANGE
		} else {
			copy(c.vm.userData, data)
		}
	case 0x14e: // NV_Read
		p := parameters(2)
		offset := int(be.Uint16(p[2:]))
		if c.vm.onRead != nil {
			c.vm.onRead(offset)
		}
		if offset == 0 {
			c.vm.renewIfDue()
		}
		buffer := append(bytes.Clone(c.vm.paravisor.Report), make([]byte, 2600-len(c.vm.paravisor.Report))...)
		out = sized(buffer[be.Uint16(p[2:]):][:be.Uint16(p)])
	case 0x17e: // PCR_Read
		out = append([]byte{0, 0, 0, 1}, rest...)
		values, n := []byte(nil), uint32(0)
		for i := range azure.PCRs {
			if rest[7+i/8]&(1<<(i%8)) != 0 {
				values = append(values, sized(c.vm.state.PCRs[i][:])...)
				n++
			}
		}
		out = append(be.AppendUint32(out, n), values...)
	case 0x173: // ReadPublic
		out = append(append(sized(keyedHash), sized(name)...), sized(name)...)
	case 0x158: // Quote
		ak, err := c.vm.pki.AK()
		if err != nil {
			return 0, err
		}
		p := parameters(1)
		message, signature, err := simpki.QuotePCRs(ak, c.vm.state.PCRs, p[2:2+be.Uint16(p)])
		if err != nil {
			return 0, err
		}
		out = append(sized(message), 0, 0x14, 0, 0x0b) // RSASSA, SHA-256
		out = append(out, sized(signature)...)
	default:
		status = 0x143 // TPM_RC_COMMAND_CODE
	}
	if tag == 0x8002 { // with sessions: the size of the parameters before them, an empty session behind
		out = append(be.AppendUint32(nil, uint32(len(out))), out...)
		out = append(out, 0, 0, 1, 0, 0)
	}
	if status != 0 {
		tag, out = 0x8001, nil
	}
	c.answer.Reset()
	c.answer.Write(be.AppendUint16(nil, tag))
	c.answer.Write(be.AppendUint32(nil, uint32(10+len(out))))
	c.answer.Write(be.AppendUint32(nil, status))
	c.answer.Write(out)
	return len(b), nil
}

// renewIfDue has the limit of OpenHCL: a read from offset 0 makes a new report, if the last one is older than two seconds.
func (v *vm) renewIfDue() {
	if v.renew != nil && time.Since(v.renewed) > 2*time.Second {
		copy(v.state.UserData[:], v.userData)
		v.renew()
		v.renewed = time.Now()
	}
}

// keyedHash is the smallest public area that decodes; nothing of it is looked at.
var keyedHash = []byte{0, 8, 0, 0x0b, 0, 0, 0, 0, 0, 0, 0, 0x10, 0, 0}

func (v *vm) openTEE(t *testing.T) *TEE {
	t.Helper()
	tee, err := Open(Config{Kernel: v, Services: v})
	if err != nil {
		t.Fatal(err)
	}
	return tee
}

// verifyEvidence takes evidence through the production verifier.
func (v *vm) verifyEvidence(t *testing.T, raw []byte) attest.Claims {
	t.Helper()
	verifier, err := attest.NewVerifier(attest.Config{Root: v.pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		t.Fatal(err)
	}
	c, err := v.pki.Collateral(q.TEE(), simpki.DefaultFMSPC, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	got, err := verifier.Verify(q, c, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return got.Claims()
}

func TestEvidence(t *testing.T) {
	t.Parallel()
	for _, kind := range []attest.TEE{attest.AzureSNP, attest.AzureTDX} {
		v := newVM(t, kind)
		tee := v.openTEE(t)
		data := [64]byte{1, 63: 2}
		raw, err := tee.Quote(t.Context(), data)
		if err != nil {
			t.Fatalf("%s: %v", kind, err)
		}
		if c := v.verifyEvidence(t, raw); c.TEE != kind || string(tee.Kind()) != string(kind) || c.ReportData != data || c.Azure.PCRs[11] != v.state.PCRs[11] {
			t.Errorf("%s: claims = %+v, want that kind, the report data and the VM's PCR 11", kind, c)
		}
		// The cached hardware evidence stays in use while the host's services time out.
		asked, late := 0, time.Now().Add(2*hardwareEvidenceTTL)
		v.service = func(*http.Request) (any, error) {
			asked++
			return nil, syscall.ETIMEDOUT
		}
		tee.config.Clock = func() time.Time { return late }
		for range 3 {
			if _, err := tee.Quote(t.Context(), data); err != nil {
				t.Errorf("%s: %v", kind, err)
			}
		}
		if asked != 1 {
			t.Errorf("%s: three quotes waited for a silent service %d times", kind, asked)
		}
	}
}

// A caller can cancel its Quote while another caller waits for a slow service of the host.
func TestUnresponsiveServiceDoesNotBlockCallers(t *testing.T) {
	t.Parallel()
	v := newVM(t, attest.AzureSNP)
	tee := v.openTEE(t)
	asked, end := make(chan struct{}), make(chan struct{})
	v.service = func(r *http.Request) (any, error) {
		close(asked)
		<-end
		return v.serveAsAzure(r)
	}
	first := make(chan error)
	go func() {
		_, err := tee.Quote(t.Context(), [64]byte{})
		first <- err
	}()
	<-asked
	ctx, cancel := context.WithCancel(t.Context())
	second := make(chan error)
	go func() {
		_, err := tee.Quote(ctx, [64]byte{})
		second <- err
	}()
	cancel()
	if err := <-second; !errors.Is(err, context.Canceled) {
		t.Errorf("the second caller: %v", err)
	}
	close(end)
	if err := <-first; err != nil {
		t.Errorf("the first: %v", err)
	}
}

// The host's quoting service returns a genuine quote with the right report data, but from the host's own TD. Quote must refuse it.
func TestQuoteOfOtherTDIsRefused(t *testing.T) {
	t.Parallel()
	v := newVM(t, attest.AzureTDX)
	v.service = func(*http.Request) (any, error) {
		q, err := attest.Parse(v.paravisor.TDQuote)
		if err != nil {
			return nil, err
		}
		other, err := v.newPlatform(t, "host").QuoteTDX(tdx.Body{MRTD: [48]byte{2}, ReportData: q.ReportData()})
		return map[string]string{"quote": base64.RawURLEncoding.EncodeToString(other)}, err
	}
	_, err := v.openTEE(t).Quote(t.Context(), [64]byte{})
	if !errors.Is(err, ErrOtherTD) {
		t.Errorf("Quote = %v, want ErrOtherTD", err)
	}
	if fault, ok := errors.AsType[*tsm.Fault](err); !ok || !strings.Contains(fault.Remedy, "another host") {
		t.Errorf("the remedy does not name the host: %v", err)
	}
}

// The host of an ordinary TDX or SEV-SNP guest could emulate a TPM, and relay the responses of its own VM on Azure. Open must refuse such a
// guest, but accept an Azure VM even if a sandbox hides /sys.
func TestRelayedTPMIsRefused(t *testing.T) {
	t.Parallel()
	v := newVM(t, attest.AzureSNP)
	for _, c := range []struct {
		name, flags string
		sevGuest    error
		refusal     string
	}{
		{"a guest of TDX", "tdx_guest", nil, "Intel TDX"},
		{"a guest of TDX whose sandbox hides /sys", "tdx_guest", syscall.EACCES, "Intel TDX"},
		{"a guest of SEV-SNP", "", syscall.EISDIR, "AMD SEV-SNP"},
		{"a VM on Azure", "hypervisor", nil, ""},
		{"a VM on Azure whose sandbox hides /sys", "hypervisor", syscall.EACCES, ""},
	} {
		v.flags, v.sevGuest = c.flags, c.sevGuest
		_, err := Open(Config{Kernel: v, Services: v})
		fault, _ := errors.AsType[*tsm.Fault](err)
		refused := fault != nil && fault.Need == tsm.NeedGuest && errors.Is(err, enclave.ErrUnsupported) && strings.Contains(err.Error(), c.refusal)
		if (c.refusal == "" && err != nil) || (c.refusal != "" && !refused) {
			t.Errorf("%s: %v, want the refusal %q", c.name, err, c.refusal)
		}
	}
}

func TestWhatIsMissing(t *testing.T) {
	t.Parallel()
	v := newVM(t, attest.AzureSNP)
	fails := func(err error) func() (io.ReadWriteCloser, error) {
		return func() (io.ReadWriteCloser, error) { return nil, &fs.PathError{Op: "open", Path: Device, Err: err} }
	}
	tpm := v.open
	for _, c := range []struct {
		name    string
		open    func() (io.ReadWriteCloser, error)
		service func(*http.Request) (any, error)
		need    string
		says    string
	}{
		{"no TPM", fails(syscall.ENOENT), nil, tsm.NeedGuest, "no virtual TPM"},
		{"not root", fails(syscall.EACCES), nil, tsm.NeedRights, "DeviceAllow="},
		{"not root, elsewhere", func() (io.ReadWriteCloser, error) {
			v.vendor = "LENOVO\n"
			return fails(syscall.EACCES)()
		}, nil, tsm.NeedGuest, "vendor is not Microsoft"},
		{"a TPM of another machine", func() (io.ReadWriteCloser, error) {
			other := *v
			other.paravisor.Report, other.renew = nil, nil
			return &fakeTPM{vm: &other}, nil
		}, nil, tsm.NeedGuest, "paravisor"},
		{"a firewall", tpm, func(*http.Request) (any, error) { return nil, syscall.EHOSTUNREACH }, NeedService, "169.254.169.254"},
	} {
		v.open, v.service, v.vendor = c.open, c.service, "Microsoft Corporation\n"
		tee, err := Open(Config{Kernel: v, Services: v})
		if err == nil {
			_, err = tee.Quote(t.Context(), [64]byte{})
		}
		fault, ok := errors.AsType[*tsm.Fault](err)
		if !ok || fault.Need != c.need || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: got %v, want a fault with the need %s and the text %q", c.name, err, c.need, c.says)
		}
	}
	if _, err := v.openTEE(t).SealingKey(t.Context(), "x"); !errors.Is(err, enclave.ErrUnsupported) {
		t.Errorf("SealingKey = %v, want ErrUnsupported", err)
	}
}
