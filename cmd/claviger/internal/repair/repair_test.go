package repair

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// With -v, the test prints the transcript.
func TestTwoApproversRepairALostPolicy(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		s.output.Reset()
		s.mustRun("repair acme/shop", "create", "LOST", "Nothing was signed")
		s.mustWait("repair --key bob", "revokes", "key version 2", "CLOSED", "It waits for 1 of")
		s.expectKeys("while the repair waits for an approver", false, false)
		s.mustWait("repair --key bob")
		s.mustRun("repair --key alice", "open and confirmed", "take a new snapshot")
		checkRepaired()
		s.t.Log("\n" + s.output.String())
		if r := s.runRepair("acme/shop --key bob"); !r.Complete || len(r.Steps) > 0 {
			s.t.Errorf("report after the repair = %+v, want it complete and without steps", r)
		}
	})
}

// Alice's journal does not show whether Bob approved her last proposal, so the repair asks her before it repeats that statement.
func TestProposerIsAskedAboutWhatOthersCompleted(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		r := s.runRepair("acme/shop --key alice")
		if len(r.Questions) != 1 {
			s.t.Fatalf("want a question about the rotation: %+v", r)
		}
		s.mustWait(fmt.Sprintf("repair acme/shop --key alice --repeat %.16s", r.Questions[0].ID))
		s.mustRun("repair acme/shop --key bob")
		checkRepaired()
	})
}

func TestUnfinishedStatementIsNotRepeated(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() { s.mustRun(s.allowCommand("new", "evil") + " --key alice") })
		r := s.runRepair("acme/shop" + bothKeys)
		if len(r.Steps) > 0 || len(r.Questions) != 1 {
			s.t.Fatalf("report = %+v, want no step and one question", r)
		}
		s.mustWait("repair"+bothKeys, "CLOSED")
		s.runRepair("acme/shop --skip " + r.Questions[0].ID.String() + bothKeys)
		if s.runRepair("acme/shop"+bothKeys).Unconfirmed || s.requestKey("evil", 1) != "" {
			s.t.Error("the skip was forgotten, or the statement was repeated")
		}
	})
}

func TestRetirementIsRepeatedOnlyOnRequest(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() {
			s.proposeAndApprove("key rotate acme/shop")
			s.proposeAndApprove("key disable acme/shop --key-version 1")
			s.proposeAndApprove("key retire acme/shop --key-version 1 --lose-data-unsafe")
		})
		s.runRepair("acme/shop" + bothKeys)
		r := s.runRepair("acme/shop" + bothKeys)
		if p := s.readPolicy(); p.Disabled != 1 || p.Retired != 0 || len(r.Questions) != 1 {
			s.t.Fatalf("disabled %d, retired %d, report %+v; want version 1 disabled, and only a question about its retirement", p.Disabled, p.Retired, r)
		}
		s.mustRun("repair acme/shop --lose-data-unsafe --repeat "+r.Questions[0].ID.String()+bothKeys, "LOSES THE DATA")
		if s.readPolicy().Retired != 1 {
			s.t.Error("the version is not retired")
		}
	})
}

// If an open policy lacks statements of the journal, most commands demand a repair first. Revoking a build and disabling a
// version only warn, and the repair keeps both.
func TestJournalAheadBlocksNoRevocation(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("a", "b", "c"))
		s.proposeAndApprove("key rotate acme/shop")
		s.loseChanges(func() { s.proposeAndApprove(s.allowCommand("b", "c")) })
		s.reopenUnfinished()
		s.expectExit(1, "key rotate acme/shop --json"+bothKeys, "journal_ahead")
		s.expectExit(1, "policy registers acme/shop --confirm"+bothKeys, "claviger repair acme/shop")
		s.expectExit(1, "secret put acme/shop/db --file alice.pub"+bothKeys, "claviger repair acme/shop")
		s.mustRun("key disable acme/shop --key-version 1"+bothKeys, "warning")
		s.mustRun(s.allowCommand("a", "c")+bothKeys, "warning")
		s.mustRun("repair acme/shop"+bothKeys, "combines")
		if s.requestKey("a", 2) != "" || s.requestKey("b", 2) != "" || s.requestKey("c", 2) == "" || s.readPolicy().Disabled != 1 {
			s.t.Error("want both revocations and the disable in force")
		}
		s.proposeAndApprove(s.allowCommand("a", "c") + " --bring-back")
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Steps) > 0 {
			s.t.Errorf("the repair undoes a later decision: %+v", r)
		}
	})
}

func TestOutdatedJournalAllowsNoRevokedBuild(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("a"))
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("a", "b"))
			withoutJournals(func() {
				s.proposeAndApprove(s.allowCommand("c"))
				panicOnError(os.Rename("bob.journal", "better"))
			})
		})
		keepingJournals(func() {
			for _, name := range []string{"alice.journal", "bob.journal"} {
				clitest.Write(t, name, clitest.Read(t, name)+clitest.Read(t, "better"))
			}
			s.mustRun("repair" + bothKeys)
		})
		s.mustRun("secret put acme/shop/db --file alice.pub" + bothKeys)
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Steps) > 0 || len(r.Questions) != 1 || s.requestKey("b", 1) != "" {
			s.t.Errorf("want only a question: %+v", r)
		}
	})
}

// If the approvers repeat a lost rotation with 'key rotate', their journals supply its original root, so the keys are the same.
func TestRotationByHandTakesTheLostRoot(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		var before string
		s.loseChanges(func() {
			s.proposeAndApprove("key rotate acme/shop")
			before = s.mustGetKey("new", 2)
		})
		s.reopenUnfinished()
		s.expectExit(1, "key rotate acme/shop --generation 2"+bothKeys, "claviger repair")
		s.proposeAndApprove("key rotate acme/shop")
		if s.requestKey("new", 2) != before {
			s.t.Error("the repeated rotation gives a different key for version 1.2")
		}
		s.mustRun("repair" + bothKeys)
		s.mustRun("key rotate acme/shop --generation 2"+bothKeys, "key version 3 is derived from the root of generation 2")
		s.expectExit(1, "key rotate acme/shop --key-version 2 --generation 2"+bothKeys, "named:db", "--change-keys-unsafe")
		s.mustRun("key rotate acme/shop --key-version 2 --generation 2 --change-keys-unsafe"+bothKeys, "named:db", "WARNING")
		s.expectExit(2, "key disable acme/shop", "--key-version is missing")
		s.expectExit(2, "key disable acme/shop --version 1"+bothKeys, "with --key-version")
		s.expectExit(2, "key retire acme/shop --version=1"+bothKeys, "with --key-version")
	})
}

// withoutJournals runs commands as on a machine that has only the keys.
func withoutJournals(run func()) {
	for _, name := range []string{"alice.journal", "bob.journal"} {
		panicOnError(os.Rename(name, name+".away"))
		defer os.Rename(name+".away", name)
	}
	run()
}

// keepingJournals runs commands as on another machine, which has copies of the journals.
func keepingJournals(run func()) {
	for _, name := range []string{"alice.journal", "bob.journal"} {
		defer os.WriteFile(name, must(os.ReadFile(name)), 0o600)
	}
	run()
}

// If a lost version was created again with another root, the repair restores the original root only on request.
func TestOriginalRootIsRestoredOnlyOnRequest(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		var before string
		s.loseChanges(func() {
			s.proposeAndApprove("key rotate acme/shop")
			before = s.mustGetKey("new", 2)
		})
		s.reopenUnfinished()
		withoutJournals(func() { s.proposeAndApprove("key rotate acme/shop --generation 2") })
		r := s.runRepair("acme/shop" + bothKeys)
		if len(r.Steps) > 0 || len(r.Questions) != 1 {
			s.t.Fatalf("report = %+v, want no step and one question", r)
		}
		s.runRepair("acme/shop --repeat " + r.Questions[0].ID.String() + bothKeys)
		if s.requestKey("new", 2) != before || !s.runRepair("acme/shop"+bothKeys).Complete {
			s.t.Error("after --repeat, want the original key of version 1.2 and a complete repair")
		}
	})
}

func TestLostPolicyReturnsAlthoughItsNameIsTaken(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		id := s.policy.String()
		s.expectExit(1, s.allowCommand("new")+" --key alice", "claviger repair acme/shop")
		s.expectExit(1, s.allowCommand("old", "new")+" --key alice", "claviger repair acme/shop")
		withoutJournals(func() { s.mustRun(s.allowCommand("new")+" --key alice", "if a recovery has lost a policy") })
		s.mustRun("repair acme/shop"+bothKeys, "another policy has taken this name")
		s.loseChanges(func() {}) // a recovery reads a snapshot
		s.mustRun("repair " + id + bothKeys)
		checkRepaired()
		if strings.Contains(s.mustRun("policy show acme/shop --constraint"), id) {
			s.t.Error("the name acme/shop refers to the restored policy, want the newer one")
		}
		s.mustRun(s.allowCommand("next")+" --key alice --id "+id, "claviger policy approve "+id)
		s.mustRun("secret put acme/shop/db --file alice.pub --json --id "+id+bothKeys, id)
		c := s.workloadClient("new")
		defer c.Close()
		must(c.Secret(s.t.Context(), s.policyConstraint(), "db"))
		if _, err := c.Certificate(s.t.Context(), s.policyConstraint(), &must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)).PublicKey); err == nil || !strings.Contains(err.Error(), "owns its name") {
			s.t.Errorf("request a certificate under the restored policy: got %v, want an error that another policy owns its name", err)
		}
	})
}

func TestSkippedPolicyFreesItsName(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.losePolicy()
		s.mustRun("repair acme/shop --key alice --skip " + s.policy.String())
		s.proposeAndApprove(s.allowCommand("next"))
		if r := s.runRepair("acme/shop --key alice"); r.Policy != s.policy || len(r.Steps) > 0 {
			s.t.Errorf("report = %+v, want the new policy and no step", r)
		}
	})
}

// requestHold sends a request about the hold on the key "db", which records the key version that a program's data uses.
func (s *testCluster) requestHold(build string, request api.HoldRequest) api.HoldReply {
	c := s.workloadClient(build)
	defer c.Close()
	request.Constraint, request.Holder = s.policyConstraint(), api.Holder{Kind: api.HolderProgram, Name: "db"}
	return must(c.Hold(s.t.Context(), request))
}

// The repair repeats a lost 'key moved'. It shows version conflicts that allowed builds report, and --move resolves them.
func TestMovesAndConflicts(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.requestHold("new", api.HoldRequest{Set: &api.Hold{Generation: 1, Counter: 1}})
		s.loseChanges(func() {
			s.proposeAndApprove(s.allowCommand("new"))
			s.proposeAndApprove("key rotate acme/shop")
			s.proposeAndApprove("key moved acme/shop program:db --key-version 2")
		})
		s.reopenUnfinished()
		conflict := api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 1}}
		s.requestHold("old", conflict)
		if r := s.runRepair("acme/shop" + bothKeys); len(r.Tasks) > 0 {
			s.t.Errorf("the report of a revoked build is shown: %+v", r.Tasks)
		}
		if now := s.requestHold("new", api.HoldRequest{}); now.Hold.Counter != 2 || now.Stamp.Moved {
			s.t.Errorf("want a repeated move to counter 2: %+v", now)
		}
		s.requestHold("new", api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 2}})
		s.mustRun("repair acme/shop"+bothKeys, "a restored map may need an older version")
		s.requestHold("new", conflict)
		s.requestKey("new", 3)
		s.mustRun("repair acme/shop"+bothKeys, "the cluster has version 2", "--move program:db=VERSION", "does not name its root")
		s.mustRun("key inventory acme/shop --key alice", "it needs version ")
		s.mustRun("repair acme/shop --move program:db=1.1" + bothKeys)
		s.proposeAndApprove("key rotate acme/shop")
		if now := s.requestHold("new", api.HoldRequest{}); now.Hold.Counter != 1 || !now.Stamp.Moved || !s.runRepair("acme/shop"+bothKeys).Complete {
			s.t.Errorf("the answer has not ended the conflict: %+v", now)
		}
	})
}

func TestJournalRevealsAnOutdatedSource(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.proposeAndApprove("key rotate acme/shop")
		for _, path := range []string{"operator.journal", "bob.journal"} {
			entries := journal.ReadIntact(&cli.Streams{}, []string{path}, s.nodes.Pins.ClusterID)
			last := entries[len(entries)-1]
			for _, c := range []struct {
				epoch, applied uint64
				outdated       bool
			}{{1, last.Index, false}, {1, last.Index - 1, true}, {2, 1, false}} {
				source := api.RecoverySource{Epoch: c.epoch, Applied: c.applied, LogSize: last.LogSize}
				if got := last.IsAheadOf(source); got != c.outdated {
					s.t.Errorf("%s is ahead of index %d of epoch %d: %t, want %t", path, c.applied, c.epoch, got, c.outdated)
				}
			}
		}
	})
}

func TestLostRepairIsRepaired(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		checkRepaired := s.losePolicy()
		s.loseChanges(func() { s.runRepair("acme/shop" + bothKeys) })
		s.runRepair("acme/shop" + bothKeys)
		checkRepaired()
	})
}

func TestLostSecretsAreListed(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		const value = "correct horse battery"
		clitest.Write(s.t, "value", value)
		s.proposeAndApprove(s.allowCommand("new"))
		s.mustRun("secret put acme/shop/kept --file value" + bothKeys)
		s.mustRun("secret put acme/shop/gone --file value" + bothKeys)
		s.loseChanges(func() {
			s.mustRun("secret put acme/shop/db --file value" + bothKeys)
			s.mustRun("secret put acme/shop/db --file value" + bothKeys)
			s.mustRun("secret delete acme/shop/gone" + bothKeys)
		})
		if text := clitest.Read(s.t, "alice.journal"); strings.Contains(text, value) || strings.Contains(text, base64.StdEncoding.EncodeToString([]byte(value))) {
			s.t.Error("the journal contains the secret's value")
		}
		if out := s.mustWait("repair acme/shop"+bothKeys, "claviger secret put acme/shop/db", "claviger secret delete acme/shop/gone"); strings.Contains(out, "kept") {
			s.t.Errorf("a secret that was not lost is listed:\n%s", out)
		}
		s.mustWait("repair"+bothKeys, "open, but not confirmed")
		withoutJournals(func() { s.mustRun("secret put acme/shop/db --file value" + bothKeys) })
		s.mustRun("secret delete acme/shop/gone" + bothKeys)
		s.mustRun("repair acme/shop"+bothKeys, "open and confirmed")
	})
}

// Without the deletion, 'guest publish' would store the secret again from somebody's file.
func TestDeletionOfALostSecretIsRepeated(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		clitest.Write(s.t, "value", "horse")
		s.proposeAndApprove(s.allowCommand("new"))
		s.loseChanges(func() {
			s.mustRun("secret put acme/shop/brief --file value" + bothKeys)
			s.mustRun("secret delete acme/shop/brief" + bothKeys)
		})
		s.mustWait("repair acme/shop"+bothKeys, "claviger secret delete acme/shop/brief", "the secret was lost too")
		s.mustWait("repair"+bothKeys, "open, but not confirmed")
		s.mustRun("secret delete acme/shop/brief" + bothKeys)
		s.mustRun("repair acme/shop"+bothKeys, "open and confirmed")
	})
}

func TestPrintedCommandsRepeatLostWrites(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		clitest.Write(s.t, "FILE", "PASSWORD=horse\n")
		s.proposeAndApprove(s.allowCommand("new"))
		putBytes := "secret put acme/shop/db --raw --file FILE"
		putFields := "secret put acme/shop/env --env-file FILE"
		s.loseChanges(func() {
			s.mustRun(putBytes + bothKeys)
			s.mustRun(putFields + bothKeys)
		})
		s.mustRun("secret list acme/shop --key alice", "claviger repair acme/shop")
		alone := putBytes + " --key alice --out acme+shop+db.request"
		s.mustWait("repair acme/shop --key alice --dry-run", alone)
		s.mustWait("repair acme/shop"+bothKeys, putBytes+bothKeys, putFields+bothKeys)
		s.mustRun(alone, "secret approve")
		s.mustRun(putBytes + bothKeys)
		s.mustRun(putFields + bothKeys)
		s.mustRun("repair acme/shop"+bothKeys, "open and confirmed")
	})
}

func TestEachLostSecretGetsItsOwnRequestFile(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		clitest.Write(s.t, "FILE", "horse")
		s.proposeAndApprove(s.allowCommand("new"))
		withSlash := "secret put acme/shop/a/b --raw --file FILE"
		withHyphen := "secret put acme/shop/a-b --raw --file FILE"
		s.loseChanges(func() {
			s.mustRun(withSlash + bothKeys)
			s.mustRun(withHyphen + bothKeys)
		})
		withSlash += " --key alice --out acme+shop+a+b.request"
		withHyphen += " --key alice --out acme+shop+a-b.request"
		s.mustWait("repair --key alice", withSlash, withHyphen)
		s.mustWait("repair --key bob")
		s.mustRun(withSlash, "secret approve")
		s.mustRun(withHyphen, "secret approve")
	})
}

// The usual file systems of macOS and Windows ignore case.
func TestRequestFilesDifferInMoreThanCase(t *testing.T) {
	secretOf := map[string]string{}
	for _, secret := range []string{"db", "DB", "Db", "dB", "d/b", "D/b", "d-b"} {
		file := strings.ToLower(requestFile(secret))
		if other, taken := secretOf[file]; taken {
			t.Errorf("%s and %s share the file %s", secret, other, file)
		}
		secretOf[file] = secret
	}
}

func TestOperatorsGetTheirCommands(t *testing.T) {
	testtier.Long(t)
	withCluster(t, func(s *testCluster) {
		lost := []string{"cluster team first --member alice.pub", "cluster team second --member alice.pub --policies 3"}
		s.loseChanges(func() {
			for _, line := range append([]string{lost[1]}, lost...) {
				s.mustRun(line + " --key operator")
			}
		})
		s.mustRun("cluster team other --member alice.pub --key operator")
		for ; len(lost) > 0; lost = lost[1:] {
			var got []string
			for _, task := range s.runRepairs("--key operator").Tasks {
				got = append(got, strings.Join(task.Command, " "))
			}
			if !slices.Equal(got, lost) {
				s.t.Fatalf("the repair lists the commands %q, want %q", got, lost)
			}
			s.mustRun(got[0] + " --key operator")
		}
		s.mustRun("repair", "The operators have nothing to sign again")
	})
}
