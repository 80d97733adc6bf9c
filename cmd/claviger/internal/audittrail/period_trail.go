package audittrail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// release is what the report needs of a line.
type release struct {
	trailPosition
	time       time.Time
	build      *seenBuild
	machine    api.ID
	keyVersion uint64 // 0 for a secret or a certificate
	commitment [32]byte
	inCluster  bool
}

type trailPosition struct{ epoch, number uint64 }

type seenBuild struct {
	id string
	api.Build
}

// joinedTrail is the union of the cluster's trail and saved lines.
type joinedTrail struct {
	releases []*release // by epoch and number, once readTrail has returned

	byPosition map[trailPosition]*release
	builds     map[string][]*seenBuild // by id, which two builds can share

	recoveries  []uint64          // the epochs that they began
	firstNumber map[uint64]uint64 // of an epoch, if the cluster shows it directly after the recovery
	lastEvicted uint64
	startedLate bool
}

func (f *PeriodFlags) readTrail(ctx context.Context, s *cli.Streams, session *session, r *periodReport) (*joinedTrail, error) {
	t := &joinedTrail{byPosition: map[trailPosition]*release{}, builds: map[string][]*seenBuild{}, firstNumber: map[uint64]uint64{}}
	if err := t.addFromCluster(ctx, session); err != nil {
		return nil, err
	}
	for _, name := range f.Trails {
		if err := t.addFromFile(ctx, s, name, r); err != nil {
			return nil, fmt.Errorf("--trail %s: %w", name, err)
		}
	}
	slices.SortFunc(t.releases, func(a, b *release) int {
		return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.number, b.number))
	})
	return t, nil
}

func (t *joinedTrail) addFromCluster(ctx context.Context, session *session) error {
	const fromStart, inCluster = 0, true
	var previous line
	for page := (api.AuditPage{More: true}); page.More; {
		var err error
		page, err = session.nextPage(ctx, page.Next, fromStart)
		if err != nil {
			return err
		}
		lines, err := pageLines(page)
		if err != nil {
			return err
		}
		for _, l := range lines {
			switch l.Reason {
			case api.GapRecovery:
				t.recoveries = append(t.recoveries, l.Epoch)
			case api.GapEvicted:
				t.lastEvicted = l.Last
			case api.GapBeforeTrail:
				t.startedLate = true
			}
			// A file does not prove this, because lines may be missing after its recovery, and lost lines have the same numbers.
			if previous.Reason == api.GapRecovery && l.Outcome == released && l.Epoch == previous.Epoch {
				t.firstNumber[l.Epoch] = l.Number
			}
			previous = l
			if err := t.add(l, inCluster); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *joinedTrail) addFromFile(ctx context.Context, s *cli.Streams, name string, r *periodReport) error {
	in, _, err := s.Open(name, math.MaxInt64)
	if err != nil {
		return err
	}
	defer in.Close()
	const inCluster = false
	var own, foreign, wrong int
	err = scanLines(ctx, in, func(n int, raw []byte) error {
		l, err := parseLine(raw)
		if err == nil && l.PolicyID != r.PolicyID { // the id covers the cluster's too
			foreign++
			return nil
		}
		if err == nil {
			own++
			err = t.add(l, inCluster)
		}
		if err != nil {
			wrong++
		}
		if err != nil && wrong <= maxFindings {
			r.addUnused("%s, line %d, because %v", name, n, err)
		}
		return nil
	})
	if wrong > maxFindings {
		r.addUnused("%d more lines of %s", wrong-maxFindings, name)
	}
	if own == 0 && foreign > 0 {
		r.addUnused("the trail %s, which is of another policy or cluster", name)
	}
	return err
}

// add takes the next line of a source. It ignores a release that it has already.
func (t *joinedTrail) add(l line, inCluster bool) error {
	if l.Outcome != released {
		return nil
	}
	r := &release{trailPosition: trailPosition{l.Epoch, l.Number}, time: l.Time, machine: l.Machine, inCluster: inCluster}
	r.commitment = api.Commitment(l.Opening, l.Record)
	known := t.byPosition[r.trailPosition]
	if known != nil && known.commitment != r.commitment {
		return errors.New("the cluster or an earlier line has another key release under its number")
	}
	if known != nil {
		return nil
	}
	if l.Kind == "key" {
		r.keyVersion = l.Version
	}
	r.build = t.internBuild(l)
	t.byPosition[r.trailPosition] = r
	t.releases = append(t.releases, r)
	return nil
}

func (t *joinedTrail) internBuild(l line) *seenBuild {
	for _, b := range t.builds[l.BuildID] {
		if reflect.DeepEqual(b.Build, l.Build) {
			return b
		}
	}
	b := &seenBuild{l.BuildID, l.Build}
	t.builds[l.BuildID] = append(t.builds[l.BuildID], b)
	return b
}
