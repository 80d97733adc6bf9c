package api

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// A node writes no text of its own choice on the terminal of an operator.
func TestFormOfReports(t *testing.T) {
	t.Parallel()
	public := []CertificateEnd{{Use: CertificatePublic}}
	if err := (&Cluster{Node: NodeReport{Disk: DiskHangs, Certificates: public, MachinesAtQuota: 1}}).CheckForm(); err != nil {
		t.Error(err)
	}
	for _, r := range []NodeReport{
		{Disk: "\x1b[2J"}, {Certificates: []CertificateEnd{{Use: "type this\n"}}}, {Certificates: slices.Repeat(public, maxCertificates+1)}, {BindingsAtQuota: -1},
		{Certificates: []CertificateEnd{{CertificatePCCS, time.Unix(0, 0).In(time.FixedZone("", 24*3600))}}},
	} {
		if err := (&Cluster{Node: r}).CheckForm(); !errors.Is(err, ErrMalformed) {
			t.Errorf("%+v: %v", r, err)
		}
	}
}
