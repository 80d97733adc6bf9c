package prediction

import (
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/initdata"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// podKernelParameter enables the API that provides evidence to containers. It therefore identifies the guest of a pod.
const podKernelParameter = "agent.guest_components_rest_api"

// computePodGuest measures the guest of a pod whose init data is unknown. It returns no constraint, because that would allow every pod.
func (f *Flags) computePodGuest(s *cli.Streams, image string) (*view, error) {
	v, err := f.computeKataGuest(s, image)
	if err != nil {
		return nil, err
	}
	if v.Constraint != "" {
		v.dropConstraint()
		v.Unnamed = "all pods with this guest image have these measurements. Pass your pod's manifest with --init-data"
	}
	f.warnOfKata(v)
	return v, nil
}

// computeKataGuest is computeFromFiles with Kata's defaults.
func (f *Flags) computeKataGuest(s *cli.Streams, image string) (*view, error) {
	if !f.cpuGiven {
		f.cpu = kataCPU
	}
	return f.computeFromFiles(s, image)
}

func (v *view) dropConstraint() {
	v.Constraint = ""
	v.Policy = ""
	v.Weak = nil
}

// computePod adds the hash of a pod's init data to the measurements of its guest, if the guest's files are given.
func (f *Flags) computePod(s *cli.Streams, image string) (*view, error) {
	digest, err := initdata.Digest(s, f.initData)
	if err != nil {
		return nil, err
	}
	v := &view{
		Unnamed: "it also needs the guest's measurements. Pass --kind, --firmware and the kernel, or append MRCONFIGID:<hash> (TDX) or HOSTDATA:<hash> (SEV-SNP) to the guest's constraint",
	}
	if f.hasBootFiles(image) || f.firmware != "" {
		v, err = f.computeKataGuest(s, image)
		if err != nil {
			return nil, err
		}
		v.Unchecked = append(v.Unchecked, "the measurements have not been compared with those of a real Kata guest")
	}
	v.Unchecked = append(v.Unchecked, "the guest image must contain the attestation agent, and its built-in agent policy must deny all requests. "+
		"Otherwise the host can claim this hash for its own containers")

	// Without --kind, show the hash for both TEEs.
	var token string
	if f.kind != snp {
		v.addRegister("MRCONFIGID", digest[:])
		token = fmt.Sprintf("MRCONFIGID:%x", digest)
	}
	if f.kind != tdx {
		v.addRegister("HOST_DATA", digest[:32])
		token = fmt.Sprintf("HOSTDATA:%x", digest[:32])
	}
	if guest := v.Constraint; guest != "" {
		v.dropConstraint() // without the hash, it would allow every pod
		v.setConstraint([]string{guest, token})
	}
	f.warnOfKata(v)
	return v, nil
}
