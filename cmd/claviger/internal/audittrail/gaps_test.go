package audittrail

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func followFor(t *testing.T, r *reader, duration time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	if err := r.follow(ctx); err != nil {
		t.Fatalf("follow the trail: %v", err)
	}
}

func TestEachOutageIsAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &collector{capacity: 9}
		followFor(t, newTestReader(t, &fakeTrail{failures: []error{io.EOF, io.EOF, nil, io.EOF}}, out, ""), historyInterval/2)
		wantLines(t, out.lines, "node_silent node_silent")
	})
}

// blockedLookups fails every lookup of the policy.
type blockedLookups struct{ Client }

func (blockedLookups) Policy(context.Context, string) (api.Policy, error) {
	return api.Policy{}, io.EOF
}

func TestOutageFromTheStartIsAGapEveryHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &collector{capacity: 9}
		r := newTestReader(t, nil, out, "")
		r.session = &session{cluster: r.session.cluster, client: blockedLookups{}, now: time.Now, which: "acme/shop"}
		followFor(t, r, 90*time.Minute)
		wantLines(t, out.lines, "node_silent node_silent")
		for _, l := range out.lines {
			if l.Policy != "acme/shop" {
				t.Errorf("the gap's policy = %q, want acme/shop", l.Policy)
			}
		}
	})
}

// A collector runs for months, so it must look for new handovers, and say so if it cannot.
func TestFollowLooksUpThePolicyAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &collector{capacity: 9}
		followFor(t, newTestReader(t, &fakeTrail{Client: blockedLookups{}, lines: 1}, out, ""), 2*historyInterval)
		wantLines(t, out.lines, "released:1 node_silent")
	})
}

func TestHandoversAreReportedOnceInEachEpoch(t *testing.T) {
	rotation := func(number uint64) govern.Event {
		return govern.Event{Number: number, Statement: &govern.Statement{Kind: govern.RotateKeys}}
	}
	handover := func(number uint64, name string) govern.Event {
		offer := &govern.Handover{Keys: []govern.OfferedKey{{Name: name}}, Reject: name == "rejected"}
		return govern.Event{Number: number, Statement: &govern.Statement{Kind: govern.SettleHandover, Handover: offer}}
	}
	var position historyCursor
	for _, step := range []struct {
		name    string
		epoch   uint64
		history []govern.Event
		want    string // in the only gap; empty for no gap
	}{
		{"a rejected offer", 1, []govern.Event{rotation(1), handover(2, "rejected")}, ""},
		{"an accepted offer", 1, []govern.Event{rotation(1), handover(3, "db")}, `"db"`},
		{"the same again", 1, []govern.Event{handover(3, "db"), rotation(4)}, ""},
		{"unlisted statements", 1, []govern.Event{rotation(1), rotation(8)}, "no longer lists 3 "},
		{"a number that a restore uses again", 2, []govern.Event{rotation(1), handover(2, "mail")}, `"mail"`},
	} {
		gaps := position.advance(step.epoch, step.history)
		switch {
		case step.want == "" && len(gaps) > 0:
			t.Errorf("%s: gaps = %+v, want none", step.name, gaps)
		case step.want != "" && (len(gaps) != 1 || !strings.Contains(gaps[0].Detail, step.want)):
			t.Errorf("%s: gaps = %+v, want one with %s", step.name, gaps, step.want)
		}
	}
}

func TestAgeOfZeroIsOnlyForFollowing(t *testing.T) {
	for _, c := range []struct {
		since            string
		follow, accepted bool
	}{
		{"0", false, false}, {"0s", false, false}, {"0d", false, false}, {"0", true, false}, {"0s", true, true}, {"1s", false, true},
	} {
		if _, err := parseSince(c.since, time.Now(), c.follow); (err == nil) != c.accepted {
			t.Errorf("--since %s --follow=%t: error = %v, want accepted = %t", c.since, c.follow, err, c.accepted)
		}
	}
}
