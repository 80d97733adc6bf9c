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

// Two approvers restore a lost policy in three rounds, passing a file between them. With -v, the test prints the transcript.
func TestTwoApproversRepairALostPolicy(t *testing.T) {
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(true)
		s.output.Reset()
		s.run("repair acme/shop", "create", "revokes", "key version 2", "Nothing was signed")
		s.run("repair acme/shop --key bob --out bob.json", "More approvers must sign")
		if s.key("old", 1) != "" {
			s.t.Error("the revoked build gets keys while the repair waits for an approver")
		}
		s.run("repair acme/shop --key alice --with bob.json", "4 of 4 steps", "Start the workloads")
		checkRepaired()
		s.output.WriteString("# The workload starts, and gets the same keys. The revoked build is refused.\n\n")
		s.run("repair acme/shop --confirm --key bob --out bob.json")
		s.run("repair acme/shop --confirm --key alice --with bob.json", "The policy is confirmed")
		s.run("repair acme/shop --all-started --key alice --out repair.json")
		s.run("repair acme/shop --all-started --key bob --with repair.json", "Nothing is left to sign")
		s.t.Log("\n" + s.output.String())
		if r := s.repair("acme/shop --key bob"); !r.Complete || len(r.Steps) > 0 {
			s.t.Errorf("report after the repair = %+v, want it complete and without steps", r)
		}
	})
}

// Alice's journal does not show whether Bob approved her last proposal, so the repair asks her before it repeats that statement.
func TestProposerIsAskedAboutWhatOthersCompleted(t *testing.T) {
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(false)
		r := s.repair("acme/shop --key alice --dry-run")
		if len(r.Steps) != 3 || len(r.Questions) != 1 {
			s.t.Fatalf("want a question about the rotation: %+v", r)
		}
		s.run(fmt.Sprintf("repair acme/shop --key alice --out alice.json --repeat %.16s", r.Questions[0].ID))
		s.run("repair acme/shop --key bob --with alice.json")
		checkRepaired()
	})
}

func TestUnfinishedStatementIsNotRepeated(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		s.lose(true, func() { s.run(s.allow("new", "evil") + " --key alice") })
		r := s.repair("acme/shop" + both)
		if len(r.Steps) > 0 || len(r.Questions) != 1 {
			s.t.Fatalf("report = %+v, want no step and one question", r)
		}
		s.expect(1, "repair acme/shop --confirm"+both, "too early")
		s.repair("acme/shop --skip " + r.Questions[0].ID.String() + both)
		if s.repair("acme/shop --confirm"+both).Unconfirmed || s.key("evil", 1) != "" {
			s.t.Error("the skip was forgotten, or the statement was repeated")
		}
	})
}

func TestRetirementIsRepeatedOnlyOnRequest(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		s.lose(true, func() {
			s.agree("key rotate acme/shop")
			s.agree("key disable acme/shop --counter 1")
			s.agree("key retire acme/shop --counter 1")
		})
		s.repair("acme/shop" + both)
		r := s.repair("acme/shop --confirm" + both)
		if p := s.inCluster(); p.Disabled != 1 || p.Retired != 0 || len(r.Questions) != 1 {
			s.t.Fatalf("disabled %d, retired %d, report %+v; want version 1 disabled, and only a question about its retirement", p.Disabled, p.Retired, r)
		}
		s.run("repair acme/shop --repeat "+r.Questions[0].ID.String()+both, "build:lost no longer exists")
		if s.inCluster().Retired != 1 {
			s.t.Error("the version is not retired")
		}
	})
}

// While a journal has statements that the cluster has lost, most commands demand a repair first. Revoking a build and disabling a
// version only warn, and the repair keeps both.
func TestJournalAheadBlocksNoRevocation(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("a", "b", "c"))
		s.agree("key rotate acme/shop")
		s.lose(true, func() { s.agree(s.allow("b", "c")) })
		s.expect(1, "key rotate acme/shop --json"+both, "journal_ahead")
		s.expect(1, "policy registers acme/shop --confirm"+both, "claviger repair acme/shop")
		s.expect(1, "secret put acme/shop/db --file alice.pub"+both, "claviger repair acme/shop")
		s.run("key disable acme/shop --counter 1"+both, "warning")
		s.run(s.allow("a", "c")+both, "warning")
		s.run("repair acme/shop"+both, "combines")
		if s.key("a", 2) != "" || s.key("b", 2) != "" || s.key("c", 2) == "" || s.inCluster().Disabled != 1 {
			s.t.Error("want both revocations and the disable in force")
		}
		s.agree(s.allow("a", "c"))
		if r := s.repair("acme/shop" + both); len(r.Steps) > 0 {
			s.t.Errorf("the repair undoes a later decision: %+v", r)
		}
	})
}

func TestOutdatedJournalAllowsNoRevokedBuild(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("a"))
		s.lose(true, func() {
			s.agree(s.allow("a", "b"))
			withoutJournals(func() {
				s.agree(s.allow("c"))
				check(os.Rename("bob.journal", "better"))
			})
		})
		withoutJournals(func() { s.repair("acme/shop --journal better" + both) })
		s.run("secret put acme/shop/db --file alice.pub" + both)
		if r := s.repair("acme/shop" + both); len(r.Steps) > 0 || len(r.Questions) != 1 || s.key("b", 1) != "" {
			s.t.Errorf("want only a question: %+v", r)
		}
	})
}

// If the approvers repeat a lost rotation with 'key rotate', their journals supply its original root, so the keys are the same.
func TestRotationByHandTakesTheLostRoot(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		var before string
		s.lose(false, func() { s.agree("key rotate acme/shop"); before = s.key("new", 2) })
		s.expect(1, "key rotate acme/shop --generation 2"+both, "claviger repair")
		s.agree("key rotate acme/shop")
		if s.key("new", 2) != before {
			s.t.Error("the repeated rotation gives a different key for version 1.2")
		}
		s.run("key rotate acme/shop"+both, "key version 3 is derived from the root of generation 2")
		s.expect(1, "key rotate acme/shop --counter 2 --generation 2"+both, "named:db", "--change-keys-unsafe")
		s.run("key rotate acme/shop --counter 2 --generation 2 --change-keys-unsafe"+both, "named:db", "WARNING")
		s.expect(2, "key disable acme/shop", "--key-version is missing")
		s.expect(2, "key disable acme/shop --version 1"+both, "with --key-version")
		s.expect(2, "key retire acme/shop --version=1"+both, "with --key-version")
	})
}

// withoutJournals runs commands as on a machine that has only the keys.
func withoutJournals(run func()) {
	for _, name := range []string{"alice.journal", "bob.journal"} {
		check(os.Rename(name, name+".away"))
		defer os.Rename(name+".away", name)
	}
	run()
}

// If a lost version was created again with another root, the repair restores the original root only on request.
func TestOtherRootOfALiveCounterIsAQuestion(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		var before string
		s.lose(false, func() { s.agree("key rotate acme/shop"); before = s.key("new", 2) })
		withoutJournals(func() { s.agree("key rotate acme/shop") })
		r := s.repair("acme/shop" + both)
		if len(r.Steps) > 0 || len(r.Questions) != 1 {
			s.t.Fatalf("report = %+v, want no step and one question", r)
		}
		s.repair("acme/shop --repeat " + r.Questions[0].ID.String() + both)
		if s.key("new", 2) != before || !s.repair("acme/shop"+both).Complete {
			s.t.Error("after --repeat, want the original key of version 1.2 and a complete repair")
		}
	})
}

func TestLostPolicyReturnsAlthoughItsNameIsTaken(t *testing.T) {
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(false)
		id := s.policy.String()
		s.expect(1, s.allow("new")+" --key alice", "claviger repair acme/shop")
		s.expect(1, s.allow("old", "new")+" --key alice", "claviger repair acme/shop")
		withoutJournals(func() { s.run(s.allow("new")+" --key alice", "if a recovery has lost a policy") })
		s.run("repair acme/shop"+both, "another policy has taken this name")
		s.lose(false, func() {}) // a recovery reads a snapshot
		checkRepaired()
		if strings.Contains(s.run("policy show acme/shop --constraint"), id) {
			s.t.Error("the name acme/shop refers to the restored policy, want the newer one")
		}
		s.run(s.allow("next")+" --key alice --id "+id, "claviger policy approve "+id)
		s.run("secret put acme/shop/db --file alice.pub --json --id "+id+both, id)
		c := s.workload("new")
		defer c.Close()
		must(c.Secret(s.t.Context(), s.constraint(), "db"))
		if _, err := c.Certificate(s.t.Context(), s.constraint(), &must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)).PublicKey); err == nil || !strings.Contains(err.Error(), "owns its name") {
			s.t.Errorf("request a certificate under the restored policy: got %v, want an error that another policy owns its name", err)
		}
	})
}

func TestSkippedPolicyFreesItsName(t *testing.T) {
	onSite(t, func(s *site) {
		s.losePolicy(true)
		s.run("repair acme/shop --key alice --skip " + s.policy.String())
		s.agree(s.allow("next"))
		if r := s.repair("acme/shop --key alice"); r.Policy != s.policy || len(r.Steps) > 0 {
			s.t.Errorf("report = %+v, want the new policy and no step", r)
		}
	})
}

// hold sends a request about the hold on the key "db", which records the key version that a program's data uses.
func (s *site) hold(build string, request api.HoldRequest) api.HoldReply {
	c := s.workload(build)
	defer c.Close()
	request.Constraint, request.Holder = s.constraint(), api.Holder{Kind: api.HolderProgram, Name: "db"}
	return must(c.Hold(s.t.Context(), request))
}

// The repair repeats a lost 'key moved'. It shows version conflicts that allowed builds report, and --move resolves them.
func TestMovesAndConflicts(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		s.hold("new", api.HoldRequest{Set: &api.Hold{Generation: 1, Counter: 1}})
		s.lose(false, func() {
			s.agree(s.allow("new"))
			s.agree("key rotate acme/shop")
			s.agree("key moved acme/shop program:db --counter 2")
		})
		conflict := api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 1}}
		s.hold("old", conflict)
		if r := s.repair("acme/shop" + both); len(r.Tasks) > 0 {
			s.t.Errorf("the report of a revoked build is shown: %+v", r.Tasks)
		}
		if now := s.hold("new", api.HoldRequest{}); now.Hold.Counter != 2 || now.Stamp.Moved {
			s.t.Errorf("want a repeated move to counter 2: %+v", now)
		}
		s.hold("new", api.HoldRequest{Report: &api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 2}})
		s.run("repair acme/shop"+both, "a restored map may need an older version")
		s.hold("new", conflict)
		s.key("new", 3)
		s.run("repair acme/shop"+both, "the cluster has version 2", "--move program:db=VERSION", "does not name its root")
		s.run("key inventory acme/shop --key alice", "it needs version ")
		s.run("repair acme/shop --move program:db=1.1" + both)
		s.agree("key rotate acme/shop")
		if now := s.hold("new", api.HoldRequest{}); now.Hold.Counter != 1 || !now.Stamp.Moved || !s.repair("acme/shop"+both).Complete {
			s.t.Errorf("the answer has not ended the conflict: %+v", now)
		}
	})
}

func TestJournalRevealsAnOutdatedSource(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		s.agree("key rotate acme/shop")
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
	onSite(t, func(s *site) {
		checkRepaired := s.losePolicy(false)
		s.lose(true, func() { s.repair("acme/shop" + both) })
		s.repair("acme/shop" + both)
		checkRepaired()
	})
}

func TestLostSecretsAreListed(t *testing.T) {
	onSite(t, func(s *site) {
		const value = "correct horse battery"
		clitest.Write(s.t, "value", value)
		s.agree(s.allow("new"))
		s.run("secret put acme/shop/kept --file value" + both)
		s.run("secret put acme/shop/gone --file value" + both)
		s.lose(true, func() {
			s.run("secret put acme/shop/db --file value" + both)
			s.run("secret put acme/shop/db --file value" + both)
			s.run("secret delete acme/shop/gone" + both)
		})
		if text := clitest.Read(s.t, "alice.journal"); strings.Contains(text, value) || strings.Contains(text, base64.StdEncoding.EncodeToString([]byte(value))) {
			s.t.Error("the journal contains the secret's value")
		}
		if out := s.run("repair acme/shop"+both, "claviger secret put acme/shop/db", "claviger secret delete acme/shop/gone"); strings.Contains(out, "kept") {
			s.t.Errorf("a secret that was not lost is listed:\n%s", out)
		}
		s.expect(1, "repair acme/shop --confirm"+both, "too early")
		withoutJournals(func() { s.run("secret put acme/shop/db --file value" + both) })
		s.run("secret delete acme/shop/gone" + both)
		s.run("repair acme/shop --confirm"+both, "The policy is confirmed")
	})
}

func TestPrintedCommandsRepeatLostWrites(t *testing.T) {
	onSite(t, func(s *site) {
		clitest.Write(s.t, "FILE", "PASSWORD=horse\n")
		s.agree(s.allow("new"))
		putBytes := "secret put acme/shop/db --raw --file FILE"
		putFields := "secret put acme/shop/env --env-file FILE"
		s.lose(true, func() {
			s.run(putBytes + both)
			s.run(putFields + both)
		})
		s.run("secret list acme/shop --key alice", "claviger repair acme/shop")
		alone := putBytes + " --key alice --out db.request"
		s.run("repair acme/shop --key alice --dry-run", alone)
		s.run(alone, "secret approve")
		s.run("repair acme/shop"+both, putBytes+both, putFields+both)
		s.run(putBytes + both)
		s.run(putFields + both)
		s.run("repair acme/shop --confirm"+both, "The policy is confirmed")
	})
}

func TestEachLostSecretGetsItsOwnRequestFile(t *testing.T) {
	onSite(t, func(s *site) {
		clitest.Write(s.t, "FILE", "horse")
		s.agree(s.allow("new"))
		withSlash := "secret put acme/shop/a/b --raw --file FILE"
		withHyphen := "secret put acme/shop/a-b --raw --file FILE"
		s.lose(true, func() {
			s.run(withSlash + both)
			s.run(withHyphen + both)
		})
		withSlash += " --key alice --out a+b.request"
		withHyphen += " --key alice --out a-b.request"
		s.run("repair acme/shop --key alice --dry-run", withSlash, withHyphen)
		s.run(withSlash, "secret approve")
		s.run(withHyphen, "secret approve")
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
	onSite(t, func(s *site) {
		lost := []string{"cluster team first --member alice.pub", "cluster team second --member alice.pub --policies 3"}
		s.lose(true, func() {
			for _, line := range append([]string{lost[1]}, lost...) {
				s.run(line + " --key operator")
			}
		})
		s.run("cluster team other --member alice.pub --key operator")
		for ; len(lost) > 0; lost = lost[1:] {
			var got []string
			for _, task := range s.repair("--key operator").Tasks {
				got = append(got, strings.Join(task.Command, " "))
			}
			if !slices.Equal(got, lost) {
				s.t.Fatalf("the repair lists the commands %q, want %q", got, lost)
			}
			s.run(got[0] + " --key operator")
		}
		s.run("repair", "no lost statement")
	})
}
