package client

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
)

// tour decides which endpoint a call asks next. It goes in rounds over the endpoints that may still answer, with a pause between
// rounds. A leader that a node has named comes first.
type tour struct {
	all          []string
	spare        []string // probably gone; see endpoints.orderForCall
	nodeAnswered bool     // in this round
	sparesTried  bool     // in this round
	round        []string // not yet asked in this round
	leaderHint   string
	hops         int // hints followed in this round
	pause        time.Duration
	errs         map[string]error // last error by endpoint
	barred       map[string]bool  // endpoints that this call does not ask again

	running  []string           // asked, and no answer yet; the oldest first
	majority int                // how many nodes are a majority
	refusers map[string]refuser // by endpoint
}

// refuser is a node that has refused the call. Its refusal is final only if a majority agrees.
type refuser struct {
	slot string
	err  error
}

func newTour(endpoints, spare []string) *tour {
	return &tour{all: endpoints, spare: spare, round: slices.Clone(endpoints), errs: map[string]error{}, barred: map[string]bool{}}
}

// nextEndpoint returns the next endpoint, and how long to wait before asking it. It returns false if all endpoints are barred or
// already being asked.
func (t *tour) nextEndpoint() (endpoint string, pause time.Duration, ok bool) {
	if t.leaderHint != "" {
		endpoint, t.leaderHint = t.leaderHint, ""
		t.hops++
		t.round = slices.DeleteFunc(t.round, func(e string) bool { return e == endpoint })
		return endpoint, 0, true
	}
	// Trying a dead spare address can take a whole AttemptTimeout. So the spares are tried only if no node has answered in this
	// round, or if the outage has lasted long. A short election does not count as such an outage.
	if len(t.round) == 0 && !t.sparesTried && (!t.nodeAnswered || t.pause == maxPause) {
		t.round, t.sparesTried = t.filterAskable(t.spare), true
	}
	if len(t.round) == 0 {
		t.hops, t.nodeAnswered, t.sparesTried = 0, false, false
		if t.round = t.filterAskable(t.all); len(t.round) == 0 {
			t.round, t.sparesTried = t.filterAskable(t.spare), true
		}
		if len(t.round) == 0 {
			return "", 0, false
		}
		pause = t.nextPause()
	}
	endpoint, t.round = t.round[0], t.round[1:]
	return endpoint, pause, true
}

func (t *tour) filterAskable(endpoints []string) []string {
	return slices.DeleteFunc(slices.Clone(endpoints), func(e string) bool { return t.barred[e] || slices.Contains(t.running, e) })
}

func (t *tour) noteAsked(endpoint string) { t.running = append(t.running, endpoint) }

// noteAnswered records that an endpoint has answered or failed. It returns the endpoints that were asked earlier and are still
// running.
func (t *tour) noteAnswered(endpoint string) (overtaken []string) {
	i := slices.Index(t.running, endpoint)
	overtaken = slices.Clone(t.running[:i])
	t.running = slices.Delete(t.running, i, i+1)
	return overtaken
}

// nextPause doubles the pause, up to maxPause. Half of the pause is random, so that clients that failed together do not retry
// together.
func (t *tour) nextPause() time.Duration {
	t.pause = min(max(2*t.pause, firstPause), maxPause)
	return t.pause/2 + rand.N(t.pause/2)
}

// countRefusal counts a refusal that one host could have caused. It returns nil until a refusal is final, and then returns that
// refusal. A refusal is final when a majority of the nodes has given the same kind of refusal. If every endpoint has refused, the
// refusal with the lowest refusal.Kind is final. Nodes are counted by slot, because one host can have several addresses and boots.
func (t *tour) countRefusal(endpoint, slot string, err error) error {
	if t.refusers == nil {
		t.refusers = map[string]refuser{}
	}
	t.refusers[endpoint] = refuser{slot, err}
	agreeing, lightest := map[string]bool{}, err
	for _, r := range t.refusers {
		if kind := refusal.KindOf(r.err); kind == refusal.KindOf(err) {
			agreeing[r.slot] = true
		} else if kind < refusal.KindOf(lightest) {
			lightest = r.err
		}
	}
	if delete(agreeing, ""); len(agreeing) >= t.majority {
		return err
	}
	if slices.ContainsFunc(slices.Concat(t.all, t.spare), func(e string) bool { return t.refusers[e].err == nil }) {
		return nil
	}
	return lightest
}

// noteFailure records an error that is not final.
func (t *tour) noteFailure(endpoint string, err error) {
	f := classifyError(err)
	if f == needsMajority { // do not wrap err, because callers would treat a wrapped refusal as final
		err = fmt.Errorf("%s refused the request, but no quorum has confirmed the refusal: %v", endpoint, err)
	}
	t.errs[endpoint] = err
	if f == skipEndpoint || f == needsMajority {
		t.barred[endpoint] = true
		return
	}
	p, ok := errors.AsType[*api.Problem](err)
	t.nodeAnswered = t.nodeAnswered || ok
	if !ok || p.Code != api.CodeNotLeader || p.Leader == nil || t.hops >= maxHops {
		return
	}
	// A hint is only an address. The client verifies the node there like any other node.
	if to := p.Leader.APIAddr; to != endpoint && addressbook.Valid(to) && !t.barred[to] && !slices.Contains(t.running, to) {
		t.leaderHint = to
	}
}

// noteCutShort records an attempt that ended because the call ended. It keeps the endpoint's earlier error, such as "no quorum",
// because that tells the caller more.
func (t *tour) noteCutShort(endpoint string, err error) {
	if t.errs[endpoint] == nil {
		t.errs[endpoint] = err
	}
}

// joinErrors returns the last error of each endpoint, sorted by endpoint.
func (t *tour) joinErrors() error {
	var errs []error
	names := make([]string, 0, len(t.errs))
	for e := range t.errs {
		names = append(names, e)
	}
	slices.Sort(names)
	for _, e := range names {
		errs = append(errs, t.errs[e])
	}
	return errors.Join(errs...)
}
