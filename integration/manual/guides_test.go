package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestGuidesLoseNothing takes a site through rotations, a change of operators, restores of the cluster and restores of backups.
// A guideReader does what the pages and messages say, and nothing else. A guideJudge fails the test if a workload then reads other data,
// gets another key, or stays closed.
// With -artifacts, go test keeps the transcript of each case.
func TestGuidesLoseNothing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "cryptsetup", "ssh-keygen")
	t.Run("everyday", func(t *testing.T) {
		t.Parallel()
		runGuideCases(t, everydayGuideCases)
	})
	t.Run("pairs", func(t *testing.T) {
		testtier.Release(t)
		t.Parallel()
		runGuideCases(t, pairwiseGuideCases())
	})
}

// A guideStory is one case. It decides what happens to the site, tells the reader which guide to open, and tells the judge what the
// workloads have acknowledged and found.
type guideStory struct {
	*guideSite
	values guideCase
	reader *guideReader
	judge  *guideJudge

	host                      *guideHost
	projects, guest, programs *guideWorkload
	sealers                   *guideWorkload // programs that call claviger.Open
	version                   int            // the policy's newest
	hasBackup                 bool
}

// A guideWorkload is the items that start, and are backed up, together.
type guideWorkload struct {
	items      []guideItem
	starts     string // when, after a restore of the cluster
	stopped    bool
	backupDue  bool // its backup is restored before its next start
	isRestored bool
}

func newGuideStory(t *testing.T, c guideCase) *guideStory {
	site := newGuideSite(t)
	t.Cleanup(func() {
		if err := os.WriteFile(filepath.Join(t.ArtifactDir(), "transcript.txt"), []byte(site.transcript.String()), 0o600); err != nil {
			t.Error(err)
		}
	})
	return &guideStory{
		guideSite: site,
		values:    c,
		reader:    &guideReader{t: t, terminal: site.guideTerminal, clusterID: site.clusterID},
		judge:     &guideJudge{t: t, items: map[string]*judgedItem{}},
		host:      &guideHost{site: site, name: "data", port: testcluster.ReservePorts(t) + 1},
		projects:  &guideWorkload{starts: c[hostFactor]},
		guest:     &guideWorkload{starts: c[guestFactor]},
		programs:  &guideWorkload{starts: c[programFactor]},
		sealers:   &guideWorkload{starts: c[programFactor]},
		version:   1,
	}
}

func (s *guideStory) tell() {
	s.createWorkloads()
	s.live(beforeSnapshot)
	if s.values[operatorsFactor] == operatorLeaves {
		s.removeOperator()
	}
	s.reader.follow(s.reader.steps(recoveryGuide, "Take a snapshot"), nil)
	s.judge.snapshotTaken = true
	s.backUpAt(atSnapshot)
	s.live(afterSnapshot)

	twice := s.values[restoresFactor] == "2"
	s.restoreCluster(!twice)
	s.backUpAt(atRepair)
	s.live(afterFirstRestore)
	if twice {
		s.restoreCluster(true)
	}
	s.live(atTheEnd)

	for _, w := range s.workloads() {
		if !w.isRestored {
			w.backupDue = true
			s.stop(w)
			s.start(w)
		}
	}
	s.openAll()
	s.writeAll("at the end")
	s.followRefusedRetirement()
	s.openAll()
	s.addSecondHost()
	s.t.Logf("%d readings of %d items", s.judge.readings, len(s.judge.items))
}

func (s *guideStory) workloads() []*guideWorkload {
	return []*guideWorkload{s.projects, s.guest, s.programs, s.sealers}
}

func (s *guideStory) createWorkloads() {
	s.host.start()
	s.host.deploy("ledger", "project")
	s.host.deploy("signer", "none")
	s.add(s.projects, s.host.storeItem("ledger"))
	s.add(s.projects, s.host.keyItem("signer"))
	s.add(s.guest, s.diskItem())
	s.add(s.guest, s.credentialItem("sessions"))
	s.add(s.guest, s.secretItem())
	s.addPrograms("db")
	s.addSealer("db")
	s.writeAll("at first")
}

// addPrograms starts the program of each page that shows one, with a new key name and the newest version.
func (s *guideStory) addPrograms(keyName string) {
	before := len(s.programs.items)
	for _, page := range []string{rotationGuide, kubernetesGuide} {
		name := keyName + "-" + strings.TrimSuffix(filepath.Base(page), ".md")
		p := s.programOf(page, name)
		if p == nil {
			continue
		}
		if s.version > 1 {
			p.deployed = regexp.MustCompile(`version=1\b`).ReplaceAllString(p.deployed, fmt.Sprint("version=", s.version))
		}
		s.add(s.programs, p.item("the program "+name))
	}
	if len(s.programs.items) == before {
		s.t.Fatal("no guide shows a program with a key record")
	}
}

func (s *guideStory) add(w *guideWorkload, item guideItem) {
	first, said := s.readWithRemedies(item)
	if said.failed {
		s.t.Errorf("CLOSED: %s cannot start for the first time, and the reader has no command left:\n%s", item.name, said.text)
		return
	}
	s.judge.created(item.name, first, item.hasRecord)
	w.items = append(w.items, item)
}

// live does what the case has planned for a moment.
func (s *guideStory) live(moment string) {
	s.note("== %s", moment)
	if s.values[rotationFactor] == moment {
		s.rotate()
	}
	if s.values[newNameFactor] == moment {
		s.add(s.guest, s.credentialItem("db-2027"))
		s.addPrograms("db-2027")
		s.addSealer("db-2027")
	}
	if s.values[writeFactor] == moment {
		s.writeAll(moment)
	}
}

// readWithRemedies reads an item, and lets the reader answer each refusal until it has no command left.
func (s *guideStory) readWithRemedies(item guideItem) (guideReading, guideOutput) {
	done := map[string]bool{}
	for {
		got, said := item.read()
		if !said.failed || len(done) >= maxAdvice {
			return got, said
		}
		if !s.redeploy(item.program, said, done) && !s.reader.remedy(said, done) {
			return got, said
		}
	}
}

// redeploy changes a program's settings if a refusal asks for that.
func (s *guideStory) redeploy(p *guideProgram, refusal guideOutput, done map[string]bool) bool {
	if p == nil || len(p.changes) == 0 {
		return false
	}
	flags := s.reader.redeployment(p.deployed, p.changes[0], refusal)
	if flags == p.deployed || done[flags] {
		return false
	}
	done[flags] = true
	p.deployed = flags
	return true
}

// open has the judge decide on an item, and reports whether the workload can use it.
func (s *guideStory) open(item guideItem) bool {
	if s.judge.hasFailed(item.name) {
		return false
	}
	got, said := s.readWithRemedies(item)
	if said.failed {
		s.note("%s stays closed", item.name)
		s.judge.stayedClosed(item.name, said.text)
		return false
	}
	s.judge.read(item.name, got)
	return true
}

func (s *guideStory) openAll() (allOpen bool) {
	allOpen = true
	for _, w := range s.workloads() {
		for _, item := range w.items {
			if !s.open(item) {
				allOpen = false
			}
		}
	}
	return allOpen
}

// writeAll writes to the items that have data. They are open, unless the judge has reported them.
func (s *guideStory) writeAll(data string) {
	for _, item := range slices.Concat(s.projects.items, s.guest.items, s.programs.items, s.sealers.items) {
		if item.write != nil && !s.judge.hasFailed(item.name) {
			s.judge.wrote(item.name, item.write(data))
		}
	}
}

func (s *guideStory) stop(w *guideWorkload) {
	if w == s.projects && !w.stopped {
		s.host.stop()
	}
	w.stopped = true
}

// start starts a workload that is stopped. Only the function host keeps running; the others start anew for each reading.
func (s *guideStory) start(w *guideWorkload) {
	if !w.stopped {
		return
	}
	w.stopped = false
	if w.backupDue {
		s.restoreBackup(w)
	}
	if w == s.projects {
		s.host.start()
	}
}
