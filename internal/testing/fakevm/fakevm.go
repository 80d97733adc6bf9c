// Package fakevm imitates the kernels and hosts of confidential VMs, so that tests can run the code for real hardware.
// The evidence comes from the simulator.
package fakevm

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/azurevm"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/testing/fakenitro"
	"github.com/claviger/claviger/internal/tsm"
)

// Platform describes a platform of docs/reference/platforms.md, according to the sources of Linux and the providers' guides.
type Platform struct {
	Kind         enclave.Kind
	Milan        bool
	Provider     string // whose key (VLEK) signs; the host gives that certificate without its issuer's
	Certificates bool   // the host gives the certificates of the chip and its issuer
	KernelHashes bool   // the measurement covers the kernel
	Level        uint32 // the kernel's VMPL, which is not zero under an SVSM
	OldLinux     bool   // before 6.7: no configfs-tsm
}

// Platforms has the platforms that New accepts, by name.
var Platforms = map[string]Platform{
	"azure-v5":       {Kind: enclave.AzureSNP, Milan: true},
	"azure-v6":       {Kind: enclave.AzureSNP},
	"azure-intel":    {Kind: enclave.AzureTDX},
	"c3-and-xeon":    {Kind: enclave.TDX}, // a guest sees no difference
	"n2d":            {Kind: enclave.SNP, Milan: true, Certificates: true},
	"aws":            {Kind: enclave.SNP, Milan: true, Provider: "CN=cloud.example"},
	"aws-nitro-tpm":  {Kind: enclave.NitroTPM},
	"epyc":           {Kind: enclave.SNP, KernelHashes: true},
	"epyc-svsm":      {Kind: enclave.SNP, KernelHashes: true, Level: 2},
	"epyc-old-linux": {Kind: enclave.SNP, KernelHashes: true, OldLinux: true},
}

// VM simulates the kernel of a VM on a platform, and the local services of its host.
type VM struct {
	Platform
	root      attest.Root
	pki       *simpki.PKI
	hardware  *simpki.Platform
	td        enclave.TEE
	report    snp.Report
	azure     simpki.AzureVM
	paravisor simpki.Paravisor // on AMD's machines it has the certificates, also outside Azure
	kernel    tsm.Kernel       // the VM itself, or that of an instance with NitroTPM

	mu      sync.Mutex
	entries map[string]*reportEntry
}

// reportEntry is a directory of configfs-tsm.
type reportEntry struct {
	data       [64]byte
	level      uint32
	generation int
}

// New boots an image of this name on a machine of this name.
func New(world *sim.World, place, name string) (*VM, error) {
	v := &VM{Platform: Platforms[place], root: world.Root(), pki: world.PKI(), entries: map[string]*reportEntry{}}
	machine, err := world.Machine(name, func(c *simpki.PlatformConfig) { c.Milan, c.Provider = v.Milan, v.Provider })
	if err != nil {
		return nil, err
	}
	v.hardware, v.kernel = machine.Platform(), v
	if v.Kind == enclave.NitroTPM {
		signer, err := machine.Launch(sim.Image{Kind: v.Kind, Name: name})
		v.kernel = fakenitro.Instance(signer)
		return v, err
	}
	if v.td, err = machine.Launch(sim.Image{Kind: enclave.TDX, Name: name}); err != nil || v.Kind == enclave.TDX {
		return v, err
	}
	image := sim.Image{Kind: v.Kind, Name: name}
	if v.Kind == enclave.SNP && !v.KernelHashes {
		image.Name = "firmware alone"
	}
	v.report = snp.Report{Measurement: image.Measurement(), PlatformInfo: snp.PlatformECC | snp.PlatformAliasCheck}
	v.azure = simpki.AzureVM{SNP: &v.report, PCRs: [azure.PCRs][32]byte{2: {2}, 4: image.PCR(4), 7: {7}, 9: {9}, 11: image.PCR(11)}}
	if v.Kind == enclave.AzureTDX {
		raw, err := v.td.Quote(context.Background(), [64]byte{})
		if err != nil {
			return nil, err
		}
		q, err := attest.ParseEvidence(raw)
		if err != nil {
			return nil, err
		}
		v.azure.SNP, v.azure.TD = nil, &q.TDX().Body
		v.azure.TD.RTMR = [4][48]byte{}
	}
	ak, err := v.pki.AK()
	if err != nil {
		return nil, err
	}
	v.paravisor, err = v.hardware.Paravisor(v.azure, &ak.PublicKey)
	return v, err
}

// Options returns the options with which package platform uses this VM, and trusts its simulated vendors.
func (v *VM) Options() platform.Options {
	return platform.Options{Root: v.root, Kernel: v.kernel, Services: v}
}

func (v *VM) onAzure() bool { return v.Kind == enclave.AzureSNP || v.Kind == enclave.AzureTDX }

func noSuchFile(name string) error {
	return &fs.PathError{Op: "open", Path: name, Err: syscall.ENOENT}
}

// Mkdir implements tsm.Kernel.
func (v *VM) Mkdir(name string) error {
	if v.onAzure() || v.OldLinux {
		return noSuchFile(name)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.entries[name] = &reportEntry{}
	return nil
}

// Remove implements tsm.Kernel.
func (v *VM) Remove(name string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.entries, name)
	return nil
}

// Write implements tsm.Kernel.
func (v *VM) Write(name string, data []byte) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	e := v.entries[path.Dir(name)]
	switch {
	case e != nil && path.Base(name) == "inblob":
		copy(e.data[:], data)
	case e != nil && path.Base(name) == "privlevel":
		if _, err := fmt.Sscan(string(data), &e.level); err != nil {
			return syscall.EINVAL
		}
	default:
		return noSuchFile(name)
	}
	e.generation++
	return nil
}

// Read implements tsm.Kernel.
func (v *VM) Read(name string, _ int) ([]byte, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	e := v.entries[path.Dir(name)]
	file := path.Base(name)
	amd := v.Kind == enclave.SNP
	switch {
	case name == "/proc/cpuinfo" && v.Kind == enclave.TDX:
		return []byte("flags : fpu tdx_guest\n"), nil
	case name == "/proc/cpuinfo":
		return []byte("flags : fpu\n"), nil
	case name == "/sys/devices/platform/sev-guest" && amd:
		return nil, syscall.EISDIR
	case e == nil:
	case file == "generation":
		return []byte(strconv.Itoa(e.generation)), nil
	case file == "provider" && amd:
		return []byte("sev_guest\n"), nil
	case file == "provider":
		return []byte("tdx_guest\n"), nil
	case file == "outblob" && amd:
		return v.signSNPReport(e.data, e.level)
	case file == "outblob":
		return v.td.Quote(context.Background(), e.data)
	case file == "privlevel_floor" && amd:
		return fmt.Appendln(nil, v.Level), nil
	case file == "auxblob" && amd:
		return v.certificateTable(), nil
	}
	return nil, noSuchFile(name)
}

// signSNPReport returns an SEV-SNP report. The firmware refuses a privilege level above the kernel's.
func (v *VM) signSNPReport(data [64]byte, level uint32) ([]byte, error) {
	if level < v.Level {
		return nil, syscall.EINVAL
	}
	r := v.report
	r.ReportData, r.VMPL = data, level
	raw, _, err := v.hardware.ReportSNP(r)
	return raw, err
}

// certificateTable returns the certificates that the host supplies with a report. QEMU supplies none.
func (v *VM) certificateTable() []byte {
	const (
		vcek = "\x63\xda\x75\x8d\xe6\x64\x45\x64\xad\xc5\xf4\xb9\x3b\xe8\xac\xcd"
		vlek = "\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1"
		ask  = "\x4a\xb7\xb3\x79\xbb\xac\x4f\xe4\xa0\x2f\x05\xae\xf3\x27\xc7\x82"
	)
	var given map[string][]byte
	switch {
	case v.Provider != "":
		given = map[string][]byte{vlek: v.paravisor.Leaf}
	case v.Certificates:
		given = map[string][]byte{vcek: v.paravisor.Leaf, ask: v.paravisor.Issuer}
	default:
		return nil
	}
	var head, body []byte
	for guid, der := range given {
		head = binary.LittleEndian.AppendUint32(append(head, guid...), uint32(24*(len(given)+1)+len(body)))
		head = binary.LittleEndian.AppendUint32(head, uint32(len(der)))
		body = append(body, der...)
	}
	return append(append(head, make([]byte, 24)...), body...)
}

// Ioctl implements tsm.Kernel.
func (v *VM) Ioctl(device string, _ uintptr, buffer []byte, pointers ...tsm.Pointer) error {
	switch {
	case device == "/dev/tdx_guest" && v.Kind == enclave.TDX:
		quote, err := v.td.Quote(context.Background(), [64]byte(buffer))
		if err == nil {
			copy(buffer[64+512:], quote[168:][:400]) // ATTRIBUTES to RTMR3
		}
		return err
	case device == "/dev/sev-guest" && v.Kind == enclave.SNP:
		le, request, answer := binary.LittleEndian, pointers[0].To, pointers[1].To
		if le.Uint32(request[104:]) > 16<<10 { // SEV_FW_BLOB_MAX_SIZE
			return syscall.EINVAL
		}
		report, err := v.signSNPReport([64]byte(request), le.Uint32(request[64:]))
		le.PutUint32(answer[4:], uint32(copy(answer[32:], report)))
		copy(pointers[2].To, v.certificateTable())
		return err
	}
	return noSuchFile(device)
}

// Open implements tsm.Kernel.
func (v *VM) Open(device string) (io.ReadWriteCloser, error) {
	if device != azurevm.Device || !v.onAzure() {
		return nil, noSuchFile(device)
	}
	return &fakeTPM{vm: v}, nil
}

// fakeTPM answers the commands that a guest gives Azure's virtual TPM.
type fakeTPM struct {
	vm     *VM
	answer bytes.Buffer
}

func (*fakeTPM) Close() error                 { return nil }
func (c *fakeTPM) Read(b []byte) (int, error) { return c.answer.Read(b) }

func (c *fakeTPM) Write(command []byte) (int, error) {
	const indexSize = 2900 // zeros follow the report
	be, rest := binary.BigEndian, command[10:]
	sized := func(data []byte) []byte { return append(be.AppendUint16(nil, uint16(len(data))), data...) }
	parameters := func(handles int) []byte { return rest[4*handles+4+int(be.Uint32(rest[4*handles:])):] }
	name := sized(append([]byte{0, 0x0b}, make([]byte, 32)...))
	var out []byte
	switch code := be.Uint32(command[6:]); code {
	case 0x169: // NV_ReadPublic
		public := append(bytes.Clone(rest[:4]), 0, 0x0b, 0, 0, 0, 0, 0, 0)
		out = append(sized(be.AppendUint16(public, indexSize)), name...)
	case 0x14e: // NV_Read
		index, p := make([]byte, indexSize), parameters(2)
		copy(index, c.vm.paravisor.Report)
		out = sized(index[be.Uint16(p[2:]):][:be.Uint16(p)])
	case 0x17e: // PCR_Read
		var values []byte
		for i, value := range c.vm.azure.PCRs {
			if rest[7+i/8]&(1<<(i%8)) != 0 {
				values = append(values, sized(value[:])...)
			}
		}
		out = append(be.AppendUint32(append([]byte{0, 0, 0, 1}, rest...), uint32(len(values)/34)), values...)
	case 0x173: // ReadPublic
		out = append(append(sized([]byte{0, 8, 0, 0x0b, 0, 0, 0, 0, 0, 0, 0, 0x10, 0, 0}), name...), name...)
	case 0x158: // Quote
		ak, err := c.vm.pki.AK()
		if err != nil {
			return 0, err
		}
		p := parameters(1)
		message, signature, err := simpki.QuotePCRs(ak, c.vm.azure.PCRs, p[2:2+be.Uint16(p)])
		if err != nil {
			return 0, err
		}
		out = append(append(sized(message), 0, 0x14, 0, 0x0b), sized(signature)...)
	default:
		return 0, fmt.Errorf("the fake TPM has no command %#x", code)
	}
	if be.Uint16(command) == 0x8002 { // with a session
		out = append(append(be.AppendUint32(nil, uint32(len(out))), out...), 0, 0, 1, 0, 0)
	}
	c.answer.Reset()
	c.answer.Write(be.AppendUint32(be.AppendUint32(bytes.Clone(command[:2]), uint32(10+len(out))), 0))
	c.answer.Write(out)
	return len(command), nil
}

func certificatePEM(der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func (v *VM) issuerChain() string {
	return certificatePEM(v.paravisor.Issuer) + certificatePEM(v.pki.RootCertificate())
}

// RoundTrip answers for the local services of Azure's host. It opens no connection.
func (v *VM) RoundTrip(r *http.Request) (*http.Response, error) {
	var answer map[string]string
	switch {
	case v.Kind == enclave.AzureSNP && r.URL.Path == "/metadata/THIM/amd/certification" && r.Header.Get("Metadata") == "true":
		answer = map[string]string{"vcekCert": certificatePEM(v.paravisor.Leaf), "certificateChain": v.issuerChain()}
	case v.Kind == enclave.AzureTDX && r.URL.Path == "/acc/tdquote" && r.Method == http.MethodPost:
		answer = map[string]string{"quote": base64.RawURLEncoding.EncodeToString(v.paravisor.TDQuote)}
	default:
		return nil, fmt.Errorf("the fake host has no %s", r.URL.Path)
	}
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(answer)
	return w.Result(), err
}

// VendorServices is a PCCS, and AMD's service for these VMs. AMD's service has no certificates of providers.
func VendorServices(world *sim.World, vms ...*VM) (http.Handler, error) {
	intel, err := pcsserver.New(pcsserver.Config{PKI: world.PKI(), PCCS: true})
	if err != nil {
		return nil, err
	}
	documents := map[string][]byte{}
	for _, v := range vms {
		if v.paravisor.Leaf == nil {
			continue
		}
		product := snp.Genoa
		if v.Milan {
			product = snp.Milan
		}
		list, err := world.PKI().CollateralFor(attest.SNP, [6]byte{}, simpki.CA(product), world.Now())
		if err != nil {
			return nil, err
		}
		raw, err := v.signSNPReport([64]byte{}, v.Level)
		if err != nil {
			return nil, err
		}
		report, err := snp.ParseReport(raw)
		if err != nil {
			return nil, err
		}
		below := "/" + strings.ToLower(report.SigningKey.String()) + "/v1/" + string(product) + "/"
		documents["/vcek/v1/"+string(product)+"/crl"] = list.AMDCRL
		documents[below+"cert_chain"] = []byte(v.issuerChain())
		if v.Provider == "" {
			documents[below+hex.EncodeToString(report.ChipID[:])] = v.paravisor.Leaf
		}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if document, found := documents[r.URL.Path]; found {
			_, _ = w.Write(document)
			return
		}
		intel.ServeHTTP(w, r)
	}), nil
}
