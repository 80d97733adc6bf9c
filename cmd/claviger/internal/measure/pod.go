package measure

import (
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/initdata"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// computePod adds the hash of a pod's init data to the measurements of its guest, if the guest's files are given.
func (f *flags) computePod(s *cli.Streams, image string) (*view, error) {
	digest, err := initdata.Digest(s, f.initData)
	if err != nil {
		return nil, err
	}
	v := &view{Unnamed: "it also needs the guest's measurements. Pass --kind, --firmware and the kernel, or append MRCONFIGID:<hash> (TDX) or HOSTDATA:<hash> (SEV-SNP) to the guest's constraint"}
	if f.files(image) || f.firmware != "" {
		if v, err = f.compute(s, image); err != nil {
			return nil, err
		}
		v.Unchecked = append(v.Unchecked, "the measurements have not been compared with those of a real Kata guest")
	}
	var token string
	if f.kind != snp {
		v.add("MRCONFIGID", digest[:])
		token = fmt.Sprintf("MRCONFIGID:%x", digest)
	}
	if f.kind != tdx {
		v.add("HOST_DATA", digest[:32])
		token = fmt.Sprintf("HOSTDATA:%x", digest[:32])
	}
	if guest := v.Constraint; guest != "" {
		v.Constraint, v.Policy = "", "" // without the hash, they would allow every pod
		v.name([]string{guest, token})
	}
	return v, nil
}
