package repair

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// After a recovery and a rotation, a command line without a version is refused, and the advice for the first key gives that key again.
func TestSameCommandNeverPrintsAnotherKey(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		const derive = "key derive --machine m --image new --name db"
		public := "key public --purpose p256 --policy " + s.policyConstraint()
		const firstRoot, firstCounter = " --generation 1", " --key-version 1"
		cases := []struct{ line, refusal, first string }{
			{derive, firstRoot, firstRoot},
			{derive + " --policy acme/shop", firstCounter, firstCounter},
			{derive + " --policy acme/shop" + firstRoot, firstCounter, firstCounter},
			{public + " --name inbox", "--key-version 2", firstCounter},
			{public + " --name inbox" + firstRoot, firstCounter, firstCounter},
			{public + " --name transit/release", firstCounter, firstCounter},
			{"key public --purpose p256 --name inbox --policy " + strings.Fields(sim.App("new").Constraint())[0], "--generation 2", firstRoot},
		}
		keyIn := regexp.MustCompile(`key +[0-9a-f]{64,}`).FindString
		var before []string
		for _, c := range cases {
			before = append(before, keyIn(s.mustRun(c.line)))
		}
		s.restoreWithoutLoss()
		s.proposeAndApprove("key rotate acme/shop")
		for i, c := range cases {
			s.expectExit(2, c.line, c.refusal)
			if got := keyIn(s.mustRun(c.line + c.first)); got == "" || got != before[i] {
				t.Errorf("%s%s: got %q, want %q", c.line, c.first, got, before[i])
			}
		}
		s.mustRun(derive+" --generation 0", " 2.1,")
		s.mustRun(derive+" --policy acme/shop --key-version 0", " 1.2,")
	})
}

func TestClientRefusesAnOpenVersion(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		c := s.workloadClient("new")
		defer c.Close()
		request := api.KeyRequest{Constraint: sim.App("new").Constraint(), Name: "db", Purpose: "x25519"}
		if _, _, err := c.Key(s.t.Context(), request); !errors.Is(err, client.ErrOpenVersion) {
			t.Errorf("Key: got %v, want ErrOpenVersion", err)
		}
		if _, err := c.PublicKey(s.t.Context(), api.PublicKeyRequest(request)); !errors.Is(err, client.ErrOpenVersion) {
			t.Errorf("PublicKey: got %v, want ErrOpenVersion", err)
		}
	})
}
