package policy

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/govern/governtest"
)

const listWaiting = "policy list acme --waiting --key "

func TestListShowsWhatAwaitsAKey(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, listWaiting+"bob")
		s.expectExit(1, "policy list acne --waiting --key bob")
		s.expectExit(0, "policy allow acme/shop "+buildOf("next")+" --key bob")
		s.expectExit(4, listWaiting+"alice", "PROPOSAL", "claviger policy approve acme/shop --proposal")
		s.expectExit(0, listWaiting+"bob")
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+" --key alice"+s.expiresIn(1))
		s.expectExit(4, listWaiting+"bob --json", `"kind":"revocation"`)

		s.expectExit(0, "policy list acme --signer member.pub --key bob", "creates policies", "2 of 2", "INCOMPLETE")
		s.writeFile("mallory.pub", governtest.New(3).Text())
		s.expectExit(0, "policy list acme --signer mallory.pub --key alice", "has no role")
		s.expectExit(2, "policy list acme --signer= --key alice")

		s.failOnError(s.nodes.World.MoveTo(s.nodes.World.Now().Add(72 * time.Hour)))
		s.expectExit(0, listWaiting+"bob", "has EXPIRED")
		s.expectExit(0, "policy show acme/shop", "EXPIRED")
	})
}

func TestReadsAndPreviewsAfterARecovery(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.failOnError(s.obtainKey("old"))
		s.loseChanges(func() { s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys, "LOSES access") })
		s.expectExit(0, "policy show acme/shop", "UNCONFIRMED")
		s.expectExit(0, "policy show acme/shop --document", "claviger repair")
		s.expectExit(0, "policy list acme --key bob", "UNCONFIRMED")
		s.expectExit(4, listWaiting+"bob", "UNCONFIRMED", "claviger repair acme/shop")

		const dryRun = "policy dry-run policies/shop.yaml --key alice --fail-on-loss"
		s.writePolicy("shop", "old")
		s.expectExit(0, dryRun)
		s.writePolicy("shop", "new")
		s.expectExit(1, dryRun, "LOSES access", "last obtained a key on")
		s.writeFile("policies/shop.yaml", policyText("shop", "new", "old")+"    tcb: {accept: [UpToDate]}\n")
		s.expectExit(1, dryRun, "INCOMPLETE", "lack evidence")
	})
}

func TestListedBuildIsRefusedForItsMachine(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.failOnError(s.obtainKey("old"))
		s.writeFile("policies/shop.yaml", policyText("shop", "new", "old")+"    tcb: {min_evaluation: 999}\n")
		s.expectExit(0, applyFolder+bothKeys, "LOSES access", "(EVALUATION: want 999")
		err := s.obtainKey("old")
		if err == nil || strings.Contains(err.Error(), "different measurement") {
			s.t.Errorf("obtain a key: %v, want a refusal that does not blame the build", err)
		}
	})
}

func TestFolderSkipsNoPolicy(t *testing.T) {
	t.Chdir(t.TempDir())
	s := &testCluster{t: t}
	s.writePolicy("shop", "old")
	s.writeFile("policies/cluster.json", `{"endpoints": []}`)
	s.expectExit(0, "policy check policies")
	for name, text := range map[string]string{"a.yml.txt": "", "a.json": `{"approvers": {}}`, "b.json": `{"approvers"`} {
		s.writeFile("policies/"+name, text)
		s.expectExit(2, applyFolder, name+" may be a policy")
		s.failOnError(os.Remove("policies/" + name))
	}
	for _, target := range []string{t.TempDir(), "missing"} {
		s.failOnError(os.Symlink(target, "policies/shared"))
		s.expectExit(2, applyFolder, "shared is a link")
		s.failOnError(os.Remove("policies/shared"))
	}
}
