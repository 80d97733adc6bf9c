package repair

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// The numbers of these signers for governtest.New.
const bob, mallory = 2, 3

// forgeChain writes the journal "forged". It claims that statements with one signature followed p.Last, by default in the first epoch.
func (s *site) forgeChain(p api.Policy, signer byte, chain ...govern.Statement) {
	var entries []journal.Entry
	for _, st := range chain {
		st.Claviger, st.Cluster, st.Epoch, st.Policy, st.After, st.Expires = govern.Label, p.ClusterID, max(st.Epoch, 1), p.ID, p.Last, "2030-01-01"
		if st.Document == nil {
			st.Name = p.Name
		}
		text := must(st.Marshal())
		p.Last = govern.Hash(text)
		entries = append(entries, journal.Entry{Cluster: p.ClusterID, Policy: p.ID, Done: true, Statement: string(text), Signatures: governtest.Signatures(text, governtest.New(signer))})
	}
	clitest.Write(s.t, "forged", string(journal.Encode(entries...)))
}

// changeByMallory returns a change that allows these builds and makes Mallory the only approver.
func changeByMallory(builds ...string) govern.Statement {
	d := document(builds...)
	d.Approvers = govern.Approvers{Threshold: 1, Keys: []string{governtest.New(mallory).Text()}}
	return govern.Statement{Kind: govern.Change, Document: d}
}

// A removed approver forges a journal with changes from the time when she could sign alone. The repair must not repeat them.
func TestFormerApproverCannotBackdate(t *testing.T) {
	for _, removed := range []string{"before the recovery", "after the recovery"} {
		t.Run(removed, func(t *testing.T) {
			onSite(t, func(s *site) {
				s.agree(s.propose(changeByMallory("new").Document))
				p := s.inCluster()
				if removed == "before the recovery" {
					s.run(s.allow("new") + " --key mallory")
					s.lose(false, func() {})
					p.Last[0]++ // no statement of the cluster contradicts one that follows a gap
					s.forgeChain(p, mallory, changeByMallory("a"), changeByMallory("b"), changeByMallory("evil"))
				} else {
					s.lose(false, func() {})
					s.run(s.allow("new") + " --key mallory")
					handover := &govern.Handover{TEE: "sgx", Code: strings.Repeat("a", 64), Keys: []govern.OfferedKey{{Name: "db", Offer: api.ID{1}}}}
					s.forgeChain(p, mallory, changeByMallory("evil"), govern.Statement{Kind: govern.SettleHandover, Handover: handover}, changeByMallory("new"))
				}
				if r := s.repair("acme/shop --journal forged" + both); s.key("evil", 1) != "" || len(r.Steps) > 0 {
					s.t.Errorf("the approvers have signed a forgery: %+v", r.Steps)
				}
			})
		})
	}
}

func TestLostChangeOfApproversIsRepaired(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.propose(changeByMallory("old").Document))
		s.lose(false, func() {
			s.run(s.allow("new") + " --key mallory")
			s.agree("key rotate acme/shop")
		})
		s.run("repair acme/shop --key mallory --out first")
		r := s.repair("acme/shop --with first" + both)
		if len(r.Questions) != 1 || r.Questions[0].Kind != govern.RotateKeys {
			s.t.Fatalf("want a question about the rotation: %+v", r)
		}
		s.run("repair acme/shop --repeat " + r.Questions[0].ID.String() + both)
		if r := s.repair("acme/shop" + both); !r.Complete || s.key("new", 2) == "" || s.key("old", 1) != "" {
			s.t.Errorf("want a complete repair with the rotation and the revocation in force, got %+v", r)
		}
	})
}

// Another approver's journal cannot hide a lost revocation, by marking it as refused or by offering a competing statement.
func TestForeignJournalHidesNoRevocation(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		p := s.inCluster()
		s.lose(false, func() { s.agree(s.allow("new")) })
		s.forgeChain(p, bob, govern.Statement{Kind: govern.EnableKeys})
		clitest.Write(s.t, "done-and-refused", rewrite("bob.journal", func(e *journal.Entry) { e.Epoch, e.Refused = 0, true }))
		clitest.Write(s.t, "refused", rewrite("alice.journal", func(e *journal.Entry) { e.Refused = !e.Done }))
		for _, flags := range []string{"--key bob --with done-and-refused", "--key alice --with refused", "--key alice --with forged"} {
			if r := s.repair("acme/shop --dry-run " + flags); len(r.Steps)+len(r.Questions) != 1 {
				s.t.Errorf("%s hides the revocation: %+v", flags, r)
			}
		}
	})
}

// Bob adds his signature to a proposal that Alice has withdrawn, and records it as applied. The repair must not repeat it.
func TestWithdrawnSignatureMakesNoQuorum(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("new"))
		s.run(s.allow("new", "evil") + " --key alice")
		clitest.Write(s.t, "forged", rewrite("alice.journal", func(e *journal.Entry) {
			e.Done, e.Signatures = true, append(e.Signatures, governtest.Signatures([]byte(e.Statement), governtest.New(bob))...)
		}))
		s.run("policy reject acme/shop --key alice")
		s.lose(false, func() {})
		if r := s.repair("acme/shop --with forged" + both); len(r.Steps) > 0 || s.key("evil", 1) != "" {
			s.t.Errorf("Alice has signed what she had withdrawn: %+v", r.Steps)
		}
	})
}

// A journal with an edited epoch and root must not make the repair derive a key version from a different root.
func TestEditedJournalChoosesNoRoot(t *testing.T) {
	for _, lost := range []string{"creation", "rotation"} {
		t.Run(lost, func(t *testing.T) {
			onSite(t, func(s *site) {
				line, counter, before := s.allow("new"), uint64(1), ""
				if lost == "rotation" {
					s.agree(line)
					line, counter = "key rotate acme/shop", 2
				}
				s.lose(false, func() {})
				s.lose(false, func() { s.agree(line); before = s.key("new", counter) })
				clitest.Write(s.t, "edited", rewrite("alice.journal", func(e *journal.Entry) { e.Done, e.Epoch, e.RootID = true, 1, api.ID{} }))
				s.repair("acme/shop --with edited" + both)
				s.repair("acme/shop" + both)
				if before == "" || s.key("new", counter) != before {
					s.t.Errorf("the repaired version gives a different key; the policy's roots are %v", s.inCluster().Roots)
				}
			})
		})
	}
}

// A forged journal claims that an interrupted repair was changing the root of a version in use. The repair may only raise a question.
func TestForgedInterruptionChangesNoLiveRoot(t *testing.T) {
	onSite(t, func(s *site) {
		s.lose(false, func() {})
		s.agree(s.allow("new"))
		p, before := s.inCluster(), s.key("new", 1)
		s.forgeChain(p, mallory, govern.Statement{Kind: govern.RotateKeys, Epoch: p.Epoch, Counter: 1, Generation: 1})
		clitest.Write(s.t, "edited", rewrite("alice.journal", func(e *journal.Entry) { e.Epoch, e.RootID = 1, api.ID{} }))
		if r := s.repair("acme/shop --with forged --with edited" + both); len(r.Steps) > 0 || len(r.Questions) != 1 || s.key("new", 1) != before {
			s.t.Errorf("want only a question: %+v", r)
		}
	})
}

func TestReadStatementIsNoCreation(t *testing.T) {
	onSite(t, func(s *site) {
		s.lose(false, func() {})
		cluster := s.nodes.Pins.ClusterID
		text := must((&govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: cluster, Epoch: 1, Name: "acme", Expires: "2030-01-01"}).Marshal())
		clitest.Write(s.t, "forged", string(journal.Encode(journal.Entry{Cluster: cluster, Policy: govern.Hash(text), Statement: string(text), Signatures: governtest.Signatures(text, governtest.New(mallory))})))
		s.expect(1, "repair --journal forged", "no journal has its first statement")
	})
}
