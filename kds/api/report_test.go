package api

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// CheckForm rejects a node report that could put arbitrary text on an operator's terminal.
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
			t.Errorf("%+v: got %v, want ErrMalformed", r, err)
		}
	}
}
