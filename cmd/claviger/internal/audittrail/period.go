package audittrail

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
)

// PeriodFlags holds the flags of 'claviger audit report'.
type PeriodFlags struct {
	Cluster          connect.Flags
	Key, Grant       string
	Since, Until     string
	Journals, Trails []string
}

// span is a range of time that includes both ends. A zero end is open.
type span struct {
	From  time.Time `json:"from,omitzero"`
	Until time.Time `json:"until,omitzero"`
}

func (s span) touches(other span) bool {
	endsBefore := func(a, b span) bool { return !a.Until.IsZero() && a.Until.Before(b.From) }
	return !endsBefore(s, other) && !endsBefore(other, s)
}

func (s span) contains(t time.Time) bool { return s.touches(span{t, t}) }

// periodReport is the result of 'claviger audit report'. docs/reference/audit.md describes its JSON form.
type periodReport struct {
	Policy     string           `json:"policy"`
	PolicyID   api.ID           `json:"policy_id"`
	Period     span             `json:"period"`
	Builds     []*buildRow      `json:"builds"`
	Gaps       []periodGap      `json:"gaps"`
	Unused     []string         `json:"unused,omitempty"` // why a file or a line was not used
	Statements []knownStatement `json:"statements"`
}

func (f *PeriodFlags) parsePeriod(now time.Time) (period span, err error) {
	period.From, err = parseSince(f.Since, now, false)
	if err != nil {
		return period, err
	}
	period.From = period.From.UTC()
	if f.Until == "" {
		return period, nil
	}
	period.Until, err = userinput.ParseInstant(f.Until)
	if err != nil {
		return period, cli.Usagef("--until: %w", err)
	}
	if isDate := len(strings.ReplaceAll(strings.TrimSpace(f.Until), "-", "")) == len("20060102"); isDate {
		period.Until = period.Until.Add(24*time.Hour - time.Second)
	}
	if period.Until.Before(period.From) {
		return period, cli.Usagef("--until %s is before --since %s", f.Until, f.Since)
	}
	if period.Until.After(now) { // the report must not seem to cover the future
		period.Until = now.UTC().Truncate(time.Second)
	}
	return period, nil
}

// Run prints the report.
func (f *PeriodFlags) Run(ctx context.Context, s *cli.Streams, policy string) error {
	if err := (&ReadFlags{Key: f.Key, Grant: f.Grant}).check(); err != nil {
		return err
	}
	period, err := f.parsePeriod(f.Cluster.Now())
	if err != nil {
		return err
	}
	var cluster api.Cluster
	err = f.Cluster.WithCompliantMember(ctx, func(_ context.Context, v *connect.View) error {
		cluster = v.Now
		return nil
	})
	if err != nil {
		return err
	}
	session, err := openSession(&f.Cluster, policy)
	if err != nil {
		return err
	}
	defer session.close()
	session.keyFile = f.Key
	session.grantFile = f.Grant
	if err := session.authorize(ctx); err != nil {
		return err
	}
	return f.printReport(ctx, s, session, &cluster, period)
}

func (f *PeriodFlags) printReport(ctx context.Context, s *cli.Streams, session *session, cluster *api.Cluster, period span) error {
	r := &periodReport{Policy: session.policy.Name, PolicyID: session.policy.ID, Period: period}
	trail, err := f.readTrail(ctx, s, session, r)
	if err != nil {
		return err
	}
	// The policy is read after the trail, so that it explains the newest key release.
	if err := session.lookUpPolicy(ctx); err != nil {
		return err
	}
	p := &session.policy
	if p.Epoch != cluster.Epoch {
		return errors.New("the cluster has been recovered meanwhile: run the command again")
	}
	entries, err := f.readJournals(s, p, r)
	if err != nil {
		return err
	}
	h, err := history.New(cluster, p.ID, p, entries)
	if err != nil {
		return err
	}

	timeline := h.Timeline()
	recoveries := recoveryGaps(cluster, timeline, trail)
	r.Statements = describeStatements(timeline)
	r.Gaps = selectGaps(period, slices.Concat(recoveries, statementGaps(timeline), trail.numberGaps()))
	r.Builds = tallyBuilds(period, foldIntervals(timeline, recoveries), trail.releases, p)
	if err := s.Print(r, r.printText); err != nil {
		return err
	}
	return r.verdict()
}

// readJournals returns the entries about the policy. It leaves out the whole of a journal that is not as the commands wrote it.
func (f *PeriodFlags) readJournals(s *cli.Streams, p *api.Policy, r *periodReport) (all []journal.Entry, _ error) {
	paths := slices.Clone(f.Journals)
	for _, own := range journal.Paths(f.Key) {
		if _, err := os.Stat(own); err == nil && !slices.Contains(paths, own) {
			paths = slices.Insert(paths, 0, own) // of two times for one statement, the first counts
		}
	}
	for _, path := range paths {
		entries, damage, err := journal.Read(s, path)
		if err != nil {
			return nil, err
		}
		if err := history.CheckJournal(p, entries); err != nil {
			damage = append(damage, err)
		}
		ofCluster := slices.DeleteFunc(slices.Clone(entries), func(e journal.Entry) bool { return e.Cluster != p.ClusterID })
		switch {
		case len(damage) > 0:
			r.addUnused("the journal %s, because %v", path, damage[0])
		case len(ofCluster) == 0 && len(entries) > 0 && slices.Contains(f.Journals, path):
			r.addUnused("the journal %s, which is of another cluster, %.16s…", path, entries[0].Cluster)
		default:
			all = append(all, ofCluster...)
		}
	}
	if err := history.CompareTimes(p, all); err != nil {
		r.addUnused("a time, because %v", err)
	}
	return all, nil
}

func (r *periodReport) addUnused(format string, args ...any) {
	r.Unused = append(r.Unused, fmt.Sprintf(format, args...))
}

// verdict returns an error unless the report is complete.
func (r *periodReport) verdict() error {
	var faults []string
	if len(r.Gaps) > 0 {
		faults = append(faults, cli.Count(len(r.Gaps), "gap"))
	}
	unexplained := 0
	for _, row := range r.Builds {
		if row.Unexplained {
			unexplained += row.Releases
		}
	}
	if unexplained > 0 {
		faults = append(faults, cli.Count(unexplained, "unexplained key release"))
	}
	if len(r.Unused) > 0 {
		faults = append(faults, "input that was not used")
	}
	if len(faults) > 0 {
		return fmt.Errorf("the report has %s", strings.Join(faults, ", and "))
	}
	return nil
}
