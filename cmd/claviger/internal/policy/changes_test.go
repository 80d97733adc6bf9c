package policy

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// A command whose change is already in force succeeds, and reports that there is nothing to change.
func TestChangeThatIsAlreadyInForceSucceeds(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy allow acme/shop "+buildOf("old")+bothKeys, "nothing to change")
		s.writeFile("policies/shop.yaml", policyText("shop")+"frozen: true\n")
		s.expectExit(2, "policy propose policies/shop.yaml --new --json", `"reason":"exists"`)
		s.expectExit(0, "policy propose policies/shop.yaml"+bothKeys, "applied")
		s.expectExit(0, "policy propose policies/shop.yaml --key alice --json", `"state":"unchanged"`, `"done":true`)
		s.expectExit(0, "policy diff policies/shop.yaml policies/shop.yaml", "nothing changes")
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys, "already been revoked")
		s.expectExit(1, "policy revoke acme/shop "+buildOf("mistyped")+" --json", admin.CodeNotListed)
	})
}

func TestProposeSignsAnOutdatedFileOnlyOnRequest(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writeFile("outdated.yaml", policyText("shop", "old", "new", "next"))
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		const propose = "policy propose outdated.yaml"
		s.expectExit(0, propose, "REVOKED build", "Nothing was signed")
		s.expectExit(0, propose+" --dry-run"+bothKeys, "REVOKED build", "Nothing was signed")
		s.expectExit(1, propose+" --json"+bothKeys, `"reason":"outdated"`, "REVOKED build", "add --bring-back")
		s.expectExit(0, propose+" --bring-back --key alice", "REVOKED build", "still needed: 1")
		s.expectExit(1, propose+" --key bob", "add --bring-back")
		if s.obtainKey("old") == nil {
			s.t.Error("the revoked build has obtained a key")
		}
		s.expectExit(0, propose+" --bring-back --key bob", "has been applied")
		s.failOnError(s.obtainKey("old"))
	})
}

func TestEachSignerMustAskForARevokedBuild(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.expectExit(0, "policy revoke acme/shop "+buildOf("old")+bothKeys)
		allow := "policy allow acme/shop " + buildOf("old")
		s.expectExit(0, allow+" --dry-run"+bothKeys, "REVOKED build", "Nothing was signed")
		s.expectExit(1, allow+" --json"+bothKeys, `"reason":"outdated"`, "REVOKED build", "add --bring-back")
		var proposed struct{ Statement string }
		s.failOnError(json.Unmarshal(s.expectExit(0, allow+" --bring-back --json --key alice", "each signer must add --bring-back"), &proposed))

		approve := "policy approve acme/shop --key bob --proposal " + proposed.Statement
		s.expectExit(1, approve, "REVOKED build", "add --bring-back")
		if s.obtainKey("old") == nil {
			s.t.Error("the revoked build has obtained a key")
		}
		s.expectExit(0, approve+" --bring-back", "has been applied")
		s.failOnError(s.obtainKey("old"))
		s.expectExit(0, allow+bothKeys, "already allows")
	})
}

func TestConfirmingAgainSignsNothing(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		const confirm = "policy registers acme/shop --confirm --json" + bothKeys
		s.expectExit(0, confirm, `"state":"unchanged"`)
		s.loseChanges(func() {})
		s.expectExit(1, confirm, `"reason":"unconfirmed"`, "is closed")
		s.signLists(governtest.Person.Confirm)
		s.expectExit(0, confirm, `"state":"applied"`, `"kind":"confirm-registers"`)
		s.expectExit(0, confirm, `"state":"unchanged"`)
	})
}

func TestRevokedBuildStillIncludesAWaitingRevocation(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		revokeOld := "policy revoke acme/shop " + buildOf("old") + bothKeys
		s.expectExit(0, revokeOld, "has been applied")
		s.writePolicy("shop", "next")
		waiting := s.runApply(4, "--key alice").Policies[0].Statement

		s.expectExit(1, revokeOld+" --include "+waiting+" --include "+strings.Repeat("0", 64), "no such statement is pending")
		s.expectExit(0, revokeOld+" --include "+waiting, "has been applied")
		if err := s.obtainKey("new"); err == nil {
			s.t.Error("the build that the included proposal removes still obtains a key")
		}
		s.expectExit(0, revokeOld+" --include "+waiting, "NOT included", "nothing to change")
	})
}

// If two approvers propose the same change with different expiry dates, the second one signs the proposal of the first.
func TestEqualProposalsAreMerged(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		allow := "policy allow acme/shop " + buildOf("next")
		s.expectExit(0, allow+" --key alice"+s.expiresIn(3), "still needed: 1")
		s.expectExit(0, allow+" --key bob"+s.expiresIn(4), "already waiting", "has been applied")
	})
}

// Mallory proposes her own removal, waits for Alice to sign the same change, and then withdraws. Alice's signature must survive that.
func TestStolenKeyCannotWithdrawItsOwnRemoval(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		withoutMallory := strings.NewReplacer("threshold: 2", "threshold: 3", "[", `["`+governtest.New(4).Text()+`", `).Replace(policyText("shop"))
		s.writeFile("policies/shop.yaml", withoutMallory)
		s.writeFile("four.yaml", strings.Replace(withoutMallory, "[", `["`+governtest.New(3).Text()+`", `, 1))
		s.expectExit(0, "policy propose four.yaml"+bothKeys, "has been applied")

		const removeMallory = "policy propose policies/shop.yaml"
		bait := s.runApply(4, "--key mallory"+s.expiresIn(3)).Policies[0].Statement
		s.expectExit(0, removeMallory+" --key alice"+s.expiresIn(4))
		s.expectExit(0, "policy reject acme/shop --key mallory --proposal "+bait)
		s.expectExit(0, removeMallory+" --key bob", "already waiting", "still needed: 1")
	})
}

func TestEveryChangeShowsWhoLosesAccess(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.failOnError(s.obtainKey("old"))
		s.writePolicy("shop", "new")
		s.expectExit(0, "policy diff policies/shop.yaml", "revokes")
		s.expectExit(0, "policy dry-run policies/shop.yaml --key alice", "LOSES access")
		s.expectExit(1, "policy dry-run policies/shop.yaml --key alice --fail-on-loss", "LOSES access")
		s.expectExit(0, "policy propose policies/shop.yaml --dry-run"+bothKeys, "LOSES access", "Nothing was signed")
		s.expectExit(4, applyFolder+" --key alice", "LOSES access")
		s.expectExit(0, "policy approve acme/shop --dry-run --key bob", "LOSES access", "Nothing was signed")
		s.failOnError(s.obtainKey("old"))
		s.writePolicy("web")
		s.expectExit(0, "policy dry-run policies/web.yaml --key alice --fail-on-loss", "no policy of this name")
	})
}

func TestNarrowerKeyRulesAreNotCalledHarmless(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.failOnError(s.obtainKey("old"))
		const dryRun = "policy dry-run policies/shop.yaml --key alice --fail-on-loss"
		s.writeFile("policies/shop.yaml", policyText("shop", "old", "new")+"keys: [{name: other}]\n")
		s.expectExit(1, dryRun, "NOT CHECKED")
		s.expectExit(0, applyFolder+bothKeys+" --json", `"loses_incomplete":true`, "may still lose a key")
		s.writeFile("policies/shop.yaml", policyText("shop", "old", "new")+"keys: [{name: other}, {name: db}]\n")
		s.expectExit(0, dryRun)
	})
}

func TestMistakesAreExplained(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.writeFile("other.yaml", strings.Replace(policyText("web"), "acme", "other", 1))
		s.expectExit(1, "policy propose other.yaml --key alice", "propose: other/web was not created: there is no team other.", "claviger cluster team other")
		s.expectExit(1, "policy propose other.yaml --key operator", "not an SSH key")
		s.expectExit(1, "policy list acme --key operator --json", admin.CodeSigningFailed)
		s.expectExit(2, "policy list", "TEAM is missing")
		s.expectExit(2, "policy list acme", "'claviger policy show' needs no key")
	})
}

func TestAnOldPlanIsCheckedAgain(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		ctx := s.t.Context()
		streams := &cli.Streams{Err: io.Discard}
		session := admin.NewSession(streams, connect.Flags{Streams: streams, Sim: "world.json", Timeout: time.Minute}, "alice", "bob")
		plan := func(change admin.Change) *admin.Plan {
			p, err := session.Plan(ctx, change)
			s.failOnError(err)
			return p
		}
		expectStale := func(_ *admin.Plan, err error) {
			s.t.Helper()
			if admin.Code(err) != admin.CodeStale {
				s.t.Errorf("error = %v, want the code stale", err)
			}
		}
		rotate := admin.Rotate("acme/shop", admin.Rotation{})
		first := plan(rotate)
		overtaken := plan(admin.Revoke("acme/shop", admin.Target{Build: first.InForce.Allow[0]}))
		for range 2 {
			_, err := session.Approve(ctx, first)
			s.failOnError(err)
		}
		second := plan(rotate)
		if second.Current.Counter != 2 {
			s.t.Errorf("key version after approving one rotation twice = %d, want 2", second.Current.Counter)
		}
		if again := plan(admin.Rotate("acme/shop", admin.Rotation{Version: api.Version{Counter: 2}})); again.State != admin.Unchanged {
			s.t.Errorf("state of a rotation to the current version = %s, want unchanged", again.State)
		}
		expectStale(session.Approve(ctx, overtaken))
		expectStale(session.Plan(ctx, admin.Replace("acme/shop", overtaken.Document, overtaken.Current.Last)))
		s.loseChanges(func() {})
		expectStale(session.Approve(ctx, second))
	})
}

// signLists does what Alice's and Bob's 'claviger repair' would do, if no statement is lost.
func (s *testCluster) signLists(list func(governtest.Person, api.Policy) api.RepairRequest) {
	c, err := s.nodes.Client(nil)
	s.failOnError(err)
	defer c.Close()
	p, err := c.Policy(s.t.Context(), "acme/shop")
	s.failOnError(err)
	for _, approver := range []governtest.Person{governtest.New(1), governtest.New(2)} {
		_, err := c.Repair(s.t.Context(), list(approver, p))
		s.failOnError(err)
	}
}
