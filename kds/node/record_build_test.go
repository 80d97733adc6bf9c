package node

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// Two versions of a program on one machine have different records, and so have two pods with one guest image. Each record has
// all measurements by which a constraint names its build.
func TestRecordIdentifiesTheBuildOnEveryPlatform(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var images []sim.Image
	for _, kind := range append([]enclave.Kind{enclave.NitroTPM, enclave.Nitro}, kinds...) {
		images = append(images, sim.Image{Kind: kind, Name: "app", Version: "1"}, sim.Image{Kind: kind, Name: "app", Version: "2"})
	}
	for _, kind := range []enclave.Kind{enclave.TDX, enclave.SNP} {
		for _, initData := range [][48]byte{{1}, {2}} {
			images = append(images, sim.Image{Kind: kind, Name: "app", Version: "1", InitData: initData})
		}
	}
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a")
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.AWSSwitch{Allow: true})
		seen := map[string]bool{}
		for _, image := range images {
			c := s.clientOf(s.launchEnclave("machine-"+string(image.Kind), image), s.apiEndpoints()...)
			_, reply, err := c.Key(t.Context(), api.KeyRequest{Constraint: image.Recommended(), Name: "db", Purpose: "aes-256", Newest: true})
			if err != nil {
				t.Fatalf("%+v: %v", image, err)
			}
			record, err := reply.CheckReceipt(s.pins.IdentityKey, s.pins.ClusterID)
			if err != nil {
				t.Fatal(err)
			}
			build := record.Build()
			if seen[fmt.Sprint(build)] {
				t.Errorf("%+v has the record of another build", image)
			}
			seen[fmt.Sprint(build)] = true
			checkBuildMatches(t, build, image)
		}
	})
}

// checkBuildMatches checks that a record's build has each hash in the image's constraint. Values under 64 characters are not hashes.
func checkBuildMatches(t *testing.T, build api.Build, image sim.Image) {
	t.Helper()
	for token := range strings.FieldsSeq(image.Constraint()) {
		name, value, _ := strings.Cut(token, ":")
		want := value
		if _, number, isPCR := strings.Cut(name, "PCR"); isPCR {
			want = number + ":" + value // as a map is printed
		}
		if len(value) >= 64 && !strings.Contains(fmt.Sprint(build), want) {
			t.Errorf("the record of %s lacks %s: %+v", image.Kind, token, build)
		}
	}
	isTDXPod := image.Kind == enclave.TDX && image.InitData != [48]byte{}
	if isTDXPod && build.ConfigID != hex.EncodeToString(image.InitData[:]) {
		t.Errorf("a pod has the MRCONFIGID %q, want its init data", build.ConfigID)
	}
	if strings.HasPrefix(build.TEE, "azure-") && build.PCRs[2] == "" {
		t.Errorf("the record of %s lacks PCR2", image.Kind)
	}
}
