package audittrail

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
)

// filter applies --since and --name. It hides a gap only if the gap ended before --since.
type filter struct {
	since time.Time
	name  string

	reached  bool   // a release at or after since has been seen
	heldGaps []line // gaps before that, whose end is not known yet

	hiddenReleases, hiddenGaps int // of the trail, by --since

	foundName  bool     // a release has matched --name
	otherNames []string // of the releases that --name has hidden, quoted
}

// maxOtherNames limits the names that a warning lists.
const maxOtherNames = 10

func parseAge(text string) (age time.Duration, ok bool) {
	number, inDays := strings.CutSuffix(text, "d")
	if days, err := strconv.ParseUint(number, 10, 16); err == nil && inDays {
		return time.Duration(days) * 24 * time.Hour, true
	}
	age, err := time.ParseDuration(text)
	return age.Abs(), err == nil
}

// parseSince parses a time or an age. It returns zero for an empty text.
func parseSince(text string, now time.Time, follow bool) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if age, ok := parseAge(text); ok {
		wantsOnlyNewLines := follow && text != "0" // without a unit, it could mean the year 1970
		if age == 0 && !wantsOnlyNewLines {
			return time.Time{}, cli.Usagef("--since %s means now, and would hide the whole trail: "+
				"leave it out to see all lines, or pass --since 0s --follow to see only new ones", text)
		}
		return now.Add(-age).Truncate(time.Second), nil
	}
	since, err := userinput.ParseInstant(text)
	if err != nil {
		return since, cli.Usagef("--since: %w. An age such as 24h or 7d works too", err)
	}
	if since.After(now) { // the empty result would look like an all-clear
		return since, cli.Usagef("--since %s is in the future: it is now %s", text, now.UTC().Format(time.RFC3339))
	}
	return since.Truncate(time.Second), nil // records have whole seconds
}

// selectFromTrail filters the next lines of the trail. After the first release that is recent enough, it ignores times: the
// trail is in the order of its commits, so an earlier time only means that a node's clock is behind.
func (f *filter) selectFromTrail(lines []line, more bool) (selected []line) {
	for _, l := range lines {
		switch {
		case f.reached || f.since.IsZero():
			selected = append(selected, l)
		case l.Outcome == gap:
			f.heldGaps = append(f.heldGaps, l)
		case l.Time.Before(f.since):
			f.hide(1, 0)
		default:
			selected = append(f.stopSkipping(), l)
		}
	}
	if !more { // whatever follows has not happened yet
		selected = append(selected, f.stopSkipping()...)
	}
	return selected
}

// skipUntil returns the value of api.AuditRequest.Since for the next page.
func (f *filter) skipUntil() int64 {
	if f.reached || f.since.IsZero() {
		return 0
	}
	return f.since.Unix()
}

// hide counts releases that are older than --since, and the gaps before them, including those that were held.
func (f *filter) hide(releases, gaps int) {
	f.hiddenReleases += releases
	f.hiddenGaps += len(f.heldGaps) + gaps
	f.heldGaps = nil
}

func (f *filter) stopSkipping() (gaps []line) {
	gaps = f.heldGaps
	f.heldGaps = nil
	f.reached = true
	return gaps
}

// warnAboutHidden says what --since has hidden. A host can backdate its node's lines, so an empty result is no all-clear.
func (f *filter) warnAboutHidden(s *cli.Streams) {
	if f.hiddenReleases > 0 {
		s.Notice(fmt.Sprintf("--since hides %s and %s of this policy. A host can backdate lines, so also read the trail without it after an incident",
			cli.Count(f.hiddenReleases, "key release"), cli.Count(f.hiddenGaps, "gap")))
	}
}

func (f *filter) selectRefusals(lines []line) []line {
	return slices.DeleteFunc(lines, func(l line) bool {
		if l.Outcome == gap {
			return !l.Until.IsZero() && l.Until.Before(f.since)
		}
		return l.Time.Before(f.since)
	})
}

// matchesName also accepts a secret's long name, as 'claviger secret put' takes it. Refusals without a name match, because
// a workload that is refused often gives up before it names what it wanted.
func (f *filter) matchesName(l line) bool {
	return f.name == "" || l.Name == "" || f.name == l.Name || f.name == l.Policy+"/"+l.Name
}

// recordName notes the name of a released key or secret, for warnAboutUnknownName.
func (f *filter) recordName(l line) {
	if l.Outcome != released {
		return
	}
	if f.matchesName(l) {
		f.foundName = true
		return
	}
	name := strconv.Quote(l.Name)
	if l.Kind != "certificate" && len(f.otherNames) < maxOtherNames && !slices.Contains(f.otherNames, name) {
		f.otherNames = append(f.otherNames, name)
	}
}

// warnAboutUnknownName keeps a wrong --name from looking like an all-clear.
func (f *filter) warnAboutUnknownName(s *cli.Streams) {
	if f.name == "" || f.foundName {
		return
	}
	text := fmt.Sprintf("warning: no key release matches --name %q", f.name)
	if len(f.otherNames) > 0 {
		text += ", but it hides those of other names, such as " + strings.Join(f.otherNames, ", ")
	}
	s.Notice(text + ". A variable or field is listed under the name of the secret that contains it, so also read the trail without --name")
}
