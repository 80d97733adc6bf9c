package repair

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestRevokedPodDoesNotHideTheReportOfItsSuccessor(t *testing.T) {
	t.Parallel()
	d := &govern.Document{Allow: []govern.Alternative{{TDX: &govern.TDX{MRTD: "aa", ConfigID: "02"}}, {SNP: &govern.SNP{Measurement: "bb", HostData: "02"}}}}
	guest := api.Build{TEE: "tdx", Measurement: "aa"} // the same for the revoked pod and its successor
	usage := &api.Usage{Evidence: []api.PolicyWitness{{Build: guest, Would: false}}}
	for build, want := range map[*api.Build]bool{
		&guest:                          false,
		{TEE: "tdx", Measurement: "cc"}: true,
		{TEE: "snp", Measurement: "bb", HostData: "01"}: true,
		{TEE: "snp", Measurement: "bb", HostData: "02"}: false,
	} {
		if got := isRevoked(d, usage, build); got != want {
			t.Errorf("%+v: revoked: %t, want %t", *build, got, want)
		}
	}
}
