package repair

import (
	"os"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// recordRetirementOfEarlierRelease adds a retirement of version 1 to both journals, as release 0.14.0 signed and applied it: without a
// disable, and without --lose-data-unsafe. Today's nodes refuse it, so it must be the last of the changes that the test loses.
func (s *testCluster) recordRetirementOfEarlierRelease(gone string) {
	p := s.readPolicy()
	text := must((&govern.Statement{
		Claviger: govern.Label, Kind: govern.RetireKeys, Cluster: p.ClusterID, Epoch: p.Epoch, Policy: p.ID, Name: p.Name, After: p.Last,
		Expires: time.Now().AddDate(0, 0, 1).Format(time.DateOnly), Counter: 1, Gone: gone,
	}).Marshal())
	entry := journal.Entry{
		Cluster: p.ClusterID, Time: time.Now(), Epoch: p.Epoch, Done: true, Policy: p.ID, Number: p.Accepted + 1,
		Statement: string(text), Signatures: governtest.Signatures(text, governtest.New(1), governtest.New(2)),
	}
	for _, path := range []string{"alice.journal", "bob.journal"} {
		panicOnError(os.WriteFile(path, append(must(os.ReadFile(path)), journal.Encode(entry)...), 0o600))
	}
}

func TestRetirementIsUnsafeByName(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.mustGetKey("new", 1)
		s.proposeAndApprove("key rotate acme/shop")
		const retire, holder = "key retire acme/shop --key-version 1" + bothKeys, "still needed by named:db (version 1)"
		s.expectExit(1, retire+" --lose-data-unsafe", holder, "Only disabled versions can be retired")
		s.proposeAndApprove("key disable acme/shop --key-version 1")
		s.expectExit(1, retire, holder, "add --lose-data-unsafe")
		s.mustRun(retire+" --lose-data-unsafe", holder, "has been applied")
		if retired := s.readPolicy().Retired; retired != 1 {
			s.t.Errorf("retired counter = %d, want 1", retired)
		}
	})
}

func TestLostRetirementIsRepeatedUnderTodaysRules(t *testing.T) {
	ofToday := func(s *testCluster) {
		s.proposeAndApprove("key disable acme/shop --key-version 1")
		s.proposeAndApprove("key retire acme/shop --key-version 1 --lose-data-unsafe")
	}
	ofEarlierRelease := func(s *testCluster) { s.recordRetirementOfEarlierRelease("named:db") }
	for name, c := range map[string]struct {
		retire        func(*testCluster)
		enablesItOnce bool
	}{
		"of this release":           {ofToday, false},
		"of 0.14.0":                 {ofEarlierRelease, false},
		"of 0.14.0, after a return": {ofEarlierRelease, true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(s *testCluster) {
				s.proposeAndApprove(s.allowCommand("new"))
				s.mustGetKey("new", 1)
				s.proposeAndApprove("key rotate acme/shop")
				s.loseChanges(func() { c.retire(s) })
				r := s.runRepair("acme/shop" + bothKeys)
				if p := s.readPolicy(); p.Disabled != 1 || p.Retired != 0 || len(r.Questions) != 1 {
					s.t.Fatalf("disabled %d, retired %d, report %+v; want version 1 disabled, and a question", p.Disabled, p.Retired, r)
				}
				if c.enablesItOnce {
					s.mustRun("key enable acme/shop" + bothKeys)
				}
				repeat := "--repeat " + shortID(r.Questions[0].ID)
				s.expectExit(1, "repair acme/shop "+repeat+bothKeys, repeat+" --lose-data-unsafe")
				s.runRepair("acme/shop --lose-data-unsafe" + bothKeys)
				if retired := s.readPolicy().Retired; retired != 0 {
					s.t.Fatalf("retired counter = %d after only one of the two flags, want 0", retired)
				}
				s.mustRun("repair acme/shop --lose-data-unsafe "+repeat+bothKeys, "LOSES THE DATA")
				if retired := s.readPolicy().Retired; retired != 1 {
					s.t.Errorf("retired counter = %d, want 1", retired)
				}
				if r := s.runRepair("acme/shop" + bothKeys); !r.Complete || len(r.Steps)+len(r.Questions) > 0 {
					s.t.Errorf("a further repair has work left: %+v", r)
				}
			})
		})
	}
}

func TestEverySignerSeesTheEffectsOnKeys(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("new"))
		s.mustGetKey("new", 1)
		for _, step := range []struct{ command, says string }{
			{"key rotate acme/shop", "encrypted disks KEEP THEIR KEY"},
			{"key disable acme/shop --key-version 1", "STOPS named:db"},
			{"key enable acme/shop", "can FORGE data"},
			{"key disable acme/shop --key-version 1", "STOPS named:db"},
			{"key retire acme/shop --key-version 1 --lose-data-unsafe", "still needed by named:db"},
		} {
			s.mustRun(step.command+" --key alice", step.says)
			hash := govern.Hash([]byte(s.readPolicy().Open[0].Statement)).String()
			s.mustRun("policy approve acme/shop --key bob --proposal "+hash, step.says, "has been applied")
		}
	})
}
