package platform

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/fakenitro"
	"github.com/claviger/claviger/internal/tsm"
)

func fakeAWS(t *testing.T, kind enclave.Kind) *fakenitro.Kernel {
	t.Helper()
	m, err := sim.NewWorld([32]byte{1}, nil).Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	signer, err := m.Launch(sim.Image{Kind: kind, Name: "app"})
	if err != nil {
		t.Fatal(err)
	}
	if kind == enclave.Nitro {
		return fakenitro.Enclave(signer)
	}
	return fakenitro.Instance(signer)
}

// snpInstance is an SEV-SNP guest that also has the devices of an instance.
type snpInstance struct {
	*fakenitro.Kernel
	report  []byte
	written byte
}

func (k *snpInstance) Mkdir(string) error         { k.written = 0; return nil }
func (k *snpInstance) Write(string, []byte) error { k.written++; return nil }

func (k *snpInstance) Read(name string, limit int) ([]byte, error) {
	entry := map[string][]byte{"provider": []byte("sev_guest"), "generation": {'0' + k.written}, "privlevel_floor": {'0'}, "outblob": k.report, "sev-guest": nil}
	if content, found := entry[path.Base(name)]; found {
		return content, nil
	}
	return k.Kernel.Read(name, limit)
}

func newSNPInstance(t *testing.T, provider string) *snpInstance {
	t.Helper()
	m, err := sim.NewWorld([32]byte{1}, nil).Machine("amd", func(c *simpki.PlatformConfig) { c.Provider = provider })
	if err != nil {
		t.Fatal(err)
	}
	report, _, err := m.Platform().ReportSNP(snp.Report{})
	if err != nil {
		t.Fatal(err)
	}
	return &snpInstance{Kernel: fakeAWS(t, enclave.NitroTPM), report: report}
}

// On an EC2 instance with both SEV-SNP and NitroTPM, nodes use NitroTPM and other guests SEV-SNP, unless NitroTPMVariable says otherwise.
// Outside EC2, the host may be relaying another machine's TPM, so Open never uses it.
func TestKindOfAGuestWithSNPAndATPM(t *testing.T) {
	const ec2, elsewhere = "CN=cloud.example", ""
	for name, c := range map[string]struct {
		provider, setting string // the cloud provider of the SEV-SNP platform, and the value of NitroTPMVariable
		node, noTPM       bool
		want              enclave.Kind // empty if Open must fail
	}{
		"a guest after its update":        {provider: ec2, want: enclave.SNP},
		"a guest that chooses":            {provider: ec2, setting: "1", want: enclave.NitroTPM},
		"a guest whose choice is missing": {provider: ec2, setting: "1", noTPM: true},
		"a node":                          {provider: ec2, node: true, want: enclave.NitroTPM},
		"a node that declines":            {provider: ec2, setting: "0", node: true, want: enclave.SNP},
		"a node whose host relays":        {provider: elsewhere, node: true, want: enclave.SNP},
		"a host that also sets the name":  {provider: elsewhere, setting: "1"},
	} {
		t.Setenv(NitroTPMVariable, c.setting)
		k := newSNPInstance(t, c.provider)
		if c.noTPM {
			clear(k.Devices)
		}
		var got enclave.Kind
		place, err := Open(Options{Kernel: k, Node: c.node})
		if err == nil {
			got = place.TEE.Kind()
		}
		if got != c.want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, c.want)
		}
	}
	t.Setenv(NitroTPMVariable, "")
	for _, provider := range []string{ec2, elsewhere} {
		reports := Look(t.Context(), Options{Kernel: newSNPInstance(t, provider)}, [64]byte{})
		first := slices.IndexFunc(reports, func(r Report) bool { return r.Ready() })
		if prefers := first >= 0 && reports[first].Kind == "nitro-tpm"; prefers != (provider == ec2) {
			t.Errorf("provider %q: %+v", provider, reports)
		}
	}
}

func TestNodeRefusesAnEnclave(t *testing.T) {
	t.Parallel()
	k := fakeAWS(t, enclave.Nitro)
	if place, err := Open(Options{Kernel: k}); err != nil || place.TEE.Kind() != enclave.Nitro {
		t.Errorf("an app: %v", err)
	}
	if _, err := Open(Options{Kernel: k, Node: true}); !errors.Is(err, ErrNodeInEnclave) {
		t.Errorf("a node: %v; want ErrNodeInEnclave", err)
	}
}

// The host makes a TDX guest's own evidence fail, and offers both attestation devices of AWS. Open must report the TDX failure instead of
// using them.
func TestNoFallbackToARelayedDevice(t *testing.T) {
	t.Parallel()
	k := fakeAWS(t, enclave.NitroTPM)
	k.Devices["/dev/nsm"], k.Files["/proc/cpuinfo"] = nil, "flags : tdx_guest\n"
	_, err := Open(Options{Kernel: k, Node: true})
	if missing, ok := errors.AsType[*MissingError](err); !ok || missing.Kind != "tdx" || missing.Checks[1].Name != tsm.NeedConfigfs || strings.Contains(err.Error(), "AWS") {
		t.Errorf("Open: %v, want a MissingError about TDX's configfs that does not mention AWS", err)
	}
}
