package audittrail

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// clockTolerance is how far a key release may lie outside an interval, because another node's clock has given it its time.
const clockTolerance = time.Minute

// buildRow is an interval in which a build was allowed, or else the key releases of a build that fit no interval.
type buildRow struct {
	Name string `json:"name,omitempty"`
	ID   string `json:"id"`
	span        // in which it is known to have been allowed; with Unexplained, that of its key releases

	Allowed *signedAt `json:"allowed,omitempty"` // nil if that is in a gap
	Revoked *signedAt `json:"revoked,omitempty"`
	InForce bool      `json:"in_force,omitempty"`

	Lost           bool      `json:"lost,omitempty"`            // a restore has lost the statement that allowed it
	LostRevocation *signedAt `json:"lost_revocation,omitempty"` // which does not end the interval
	Unproven       bool      `json:"unproven,omitempty"`
	ManyBuilds     bool      `json:"many_builds,omitempty"`
	Unexplained    bool      `json:"unexplained,omitempty"`

	Releases     int      `json:"releases"`
	BuildIDs     []string `json:"build_ids,omitempty"` // of the releases
	Machines     []api.ID `json:"machines,omitempty"`
	KeyVersions  []uint64 `json:"key_versions,omitempty"`
	StillEnabled bool     `json:"still_enabled,omitempty"` // it is no longer allowed, and one of those versions is enabled

	entry      govern.Alternative
	firstEpoch uint64
	last       *history.Applied // the last statement after which it was allowed
	endEpoch   uint64           // whose restore has ended it, or 0
	verdicts   map[*seenBuild]buildmatch.Verdict
	machines   map[api.ID]bool
}

// measurementsKey tells entries apart by all their measurements, because two builds can share an id, and by the numbers that
// select among a signer's builds.
func measurementsKey(entry govern.Alternative) string {
	key := fmt.Sprintf("%#v", buildmatch.OfEntry(entry))
	if sgx := entry.SGX; sgx != nil && sgx.Enclave == "" {
		key += fmt.Sprint(" svn ", sgx.MinSVN)
		if sgx.Product != nil {
			key += fmt.Sprint(" product ", *sgx.Product)
		}
	}
	if snp := entry.SNP; snp != nil && snp.IDKey != "" {
		key += fmt.Sprint(" svn ", snp.MinGuestSVN)
	}
	return key
}

// foldIntervals returns a row for each time that a build was allowed, oldest first.
func foldIntervals(timeline []*history.Applied, recoveries []periodGap) (rows []*buildRow) {
	allowedAfter := map[*history.Applied]map[string]*buildRow{}
	var inForce map[string]*buildRow
	for _, a := range timeline {
		allowed := allowedAfter[a.Parent]
		if a.Document != nil {
			var added []*buildRow
			allowed, added = applyDocument(allowed, a)
			rows = append(rows, added...)
		}
		if a.Document != nil && !a.Lost && !a.Unproven {
			inForce = allowed
		}
		for _, row := range allowed {
			if row.Lost == a.Lost {
				row.last = a
			}
		}
		allowedAfter[a] = allowed
	}
	for _, row := range rows {
		row.InForce = inForce[measurementsKey(row.entry)] == row
		row.setEnd(recoveries)
	}
	return rows
}

// applyDocument returns the rows that are allowed after a statement with a document, and those among them that are new.
func applyDocument(before map[string]*buildRow, a *history.Applied) (after map[string]*buildRow, added []*buildRow) {
	after = map[string]*buildRow{}
	for _, entry := range a.Document.Allow {
		key := measurementsKey(entry)
		row := cmp.Or(after[key], before[key])
		if row == nil {
			row = &buildRow{ID: buildmatch.ID(entry), span: span{From: a.NotBefore}, Lost: a.Lost, Unproven: a.Unproven}
			row.ManyBuilds = !buildmatch.IdentifiesBuild(entry)
			row.entry = entry
			row.firstEpoch = a.Epoch
			if a.Before != nil || a.Kind == govern.Create { // otherwise an unknown statement may have allowed it
				row.Allowed = signersOf(a)
			} else {
				row.From = a.NotAfter
			}
			added = append(added, row)
		}
		row.Name = cmp.Or(row.Name, entry.Name)
		after[key] = row
	}
	for key, row := range before {
		switch {
		case after[key] != nil:
		case a.Lost && !row.Lost: // the restore has allowed the build again
			row.LostRevocation = signersOf(a)
		default:
			row.Revoked = signersOf(a)
			row.Until = a.NotAfter
			row.Unproven = row.Unproven || a.Unproven
		}
	}
	return after, added
}

func (row *buildRow) setEnd(recoveries []periodGap) {
	switch {
	case row.InForce, row.Revoked != nil:
	case row.Lost:
		later := slices.DeleteFunc(slices.Clone(recoveries), func(g periodGap) bool { return g.Epoch <= row.last.Epoch })
		if at := max(0, slices.IndexFunc(later, func(g periodGap) bool { return g.isLoss })); at < len(later) {
			row.Until = later[at].Until
			row.endEpoch = later[at].Epoch
		}
	default: // a hole in the chain follows
		row.Until = row.last.NotBefore
	}
}

// fit says how well the row explains a key release. A higher number is better, and 0 means not at all.
func (row *buildRow) fit(r *release) int {
	inEpochs := r.epoch >= row.firstEpoch && (row.endEpoch == 0 || r.epoch < row.endEpoch)
	at := r.time.Unix()
	const tolerance = int64(clockTolerance / time.Second)
	if !inEpochs || at < row.From.Unix()-tolerance || (!row.Until.IsZero() && at > row.Until.Unix()+tolerance) {
		return 0
	}
	verdict, known := row.verdicts[r.build]
	if !known {
		if row.verdicts == nil {
			row.verdicts = map[*seenBuild]buildmatch.Verdict{}
		}
		verdict = buildmatch.Compare(row.entry, buildmatch.OfRecord(r.build.Build)).Verdict
		row.verdicts[r.build] = verdict
	}
	if verdict == buildmatch.Contradicts {
		return 0
	}
	score := 1
	if !row.ManyBuilds {
		score++
	}
	if row.contains(r.time) {
		score += 2
	}
	return score
}

// tallyBuilds assigns the period's key releases, and returns the rows that concern the period.
func tallyBuilds(period span, intervals []*buildRow, releases []*release, p *api.Policy) []*buildRow {
	rows := slices.Clone(intervals)
	unexplained := map[*seenBuild]*buildRow{}
	for _, r := range releases {
		if !period.contains(r.time) {
			continue
		}
		best, bestFit := unexplained[r.build], 0
		for _, row := range intervals {
			if fit := row.fit(r); fit > bestFit {
				best, bestFit = row, fit
			}
		}
		if best == nil {
			best = &buildRow{ID: r.build.id, span: span{From: r.time}, Unexplained: true}
			unexplained[r.build] = best
			rows = append(rows, best)
		}
		best.count(r)
	}

	allowedNow := map[string]bool{}
	for _, row := range intervals {
		if row.InForce {
			allowedNow[measurementsKey(row.entry)] = true
		}
	}
	selected := []*buildRow{}
	for _, row := range rows {
		if row.Releases == 0 && !row.touches(period) {
			continue
		}
		slices.Sort(row.KeyVersions)
		hasEnabled := len(row.KeyVersions) > 0 && slices.Max(row.KeyVersions) > max(p.Disabled, p.Retired)
		row.StillEnabled = hasEnabled && !row.Unexplained && !allowedNow[measurementsKey(row.entry)]
		selected = append(selected, row)
	}
	return selected
}

func (row *buildRow) count(r *release) {
	row.Releases++
	if row.Unexplained {
		row.Until = r.time
	}
	if row.machines == nil {
		row.machines = map[api.ID]bool{}
	}
	if !row.machines[r.machine] {
		row.machines[r.machine] = true
		row.Machines = append(row.Machines, r.machine)
	}
	if !slices.Contains(row.BuildIDs, r.build.id) {
		row.BuildIDs = append(row.BuildIDs, r.build.id)
	}
	if r.keyVersion > 0 && !slices.Contains(row.KeyVersions, r.keyVersion) {
		row.KeyVersions = append(row.KeyVersions, r.keyVersion)
	}
}
