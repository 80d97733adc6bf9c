package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	checkEvery = 4850 * time.Millisecond // between two polls; with a node's delay, a revocation arrives within 5 seconds
	callTime   = 5 * time.Second         // for one call to the cluster that the agent repeats by itself

	// hiccup is how long a program waits for a silent cluster. Clouds pause a VM for up to 20 seconds, and distant nodes then need
	// up to 7 more to elect a leader and answer. Many HTTP clients give up after 30.
	hiccup = 29 * time.Second

	// DefaultOffline is the default of the flag for Config.Offline.
	DefaultOffline = 15 * time.Minute
	// MinOffline leaves time for two checks.
	MinOffline = 20 * time.Second
)

// Cluster is what the agent needs of a cluster, for one policy.
type Cluster interface {
	workloadkeys.Source
	// ForWriting, ForReading and Moved are those of workloadkeys.Keys.
	ForReading(ctx context.Context, name string, counter uint64) (allowed bool, err error)
	ForWriting(ctx context.Context, name string) (oldest uint64, err error)
	Moved(ctx context.Context, name string, version uint64) error
	// Poll fails unless the cluster allows this build, and updates Live. The answer is not older than the call.
	Poll(ctx context.Context) (api.HoldReply, error)
	// Secret reads the newest version of a secret.
	Secret(ctx context.Context, name string) (*client.Secret, error)
	// Secrets lists the secrets, also the deleted ones.
	Secrets(ctx context.Context) (api.SecretList, error)
	// PolicyName returns the name of the policy with this id or name, or "" if there is none.
	PolicyName(ctx context.Context, which string) (string, error)
}

// Config is what an Agent works with.
type Config struct {
	Cluster Cluster
	// Client is for doors that make other calls, with Agent.Ask. It is nil beside a fake Cluster.
	Client *client.Client
	// Policy is the constraint that keys, secrets and certificates belong to.
	Policy string
	// Offline is how long the agent serves from its cache after the cluster has last let it in.
	Offline time.Duration
	Log     *slog.Logger
}

// Agent serves the doors of one guest. It is safe for concurrent use.
type Agent struct {
	Config

	mu    sync.Mutex // held to change state
	state atomic.Pointer[state]
	seen  sync.Map // the name of a secret -> the newest edition that was read; it outlives the cache

	outage   atomic.Pointer[outage]        // nil while the cluster answers the checks
	lastPoll atomic.Pointer[api.HoldReply] // zero after a failed check
}

// outage is a row of checks without an answer.
type outage struct {
	since time.Time
	err   error // of the last check
}

// state is the cluster's last word about this build. It is never changed, only replaced.
type state struct {
	until time.Time // the end of the admission
	err   error     // why the agent serves nothing; then cache is nil
	cache *cache
}

// New returns an Agent when the cluster has let this build in.
func New(ctx context.Context, cfg Config) (*Agent, error) {
	reply, err := cfg.Cluster.Poll(ctx)
	if err != nil {
		return nil, err
	}
	a := &Agent{Config: cfg}
	a.lastPoll.Store(&reply)
	a.state.Store(&state{until: time.Now().Add(cfg.Offline), cache: newCache()})
	return a, nil
}

// Status returns nil while the agent serves. Otherwise the error is ErrRefused or ErrAway. It does not wait.
func (a *Agent) Status() error {
	_, err := a.current()
	return err
}

func (a *Agent) current() (*cache, error) {
	s := a.state.Load()
	if s.err == nil && time.Until(s.until) <= 0 {
		return nil, fmt.Errorf("%w: it has not answered for %s", ErrAway, a.Offline)
	}
	return s.cache, s.err
}

// Ask makes one call to the cluster, with a time limit. It returns one of the agent's errors. A refusal empties the cache only if the
// cluster refuses the build, too: a policy can refuse a single key.
func (a *Agent) Ask(ctx context.Context, call func(context.Context) error) error {
	return a.askWithin(ctx, callTime, call)
}

func (a *Agent) askWithin(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	err := limited(ctx, limit, call)
	if errors.Is(err, ErrRefused) {
		if _, polled := a.poll(context.WithoutCancel(ctx)); errors.Is(polled, ErrRefused) {
			a.stop(err)
		}
	}
	return err
}

func (a *Agent) poll(ctx context.Context) (api.HoldReply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	before := a.Cluster.Live()
	reply, err := a.Cluster.Poll(ctx)
	if err != nil {
		return api.HoldReply{}, classify(err)
	}
	a.noticeLostVersions(before, a.Cluster.Live())
	return reply, nil
}

// Changes returns the tags of the last poll. They are empty if it has failed, or if the nodes are too old.
func (a *Agent) Changes() api.Changes { return a.lastPoll.Load().Changes }

// MustRead reports whether content must be read again. The arguments are its tag before the last read, and its tag now. Without a
// tag, the content is read when it is due.
func MustRead(read, now string, due time.Time) bool {
	if read == "" || now == "" {
		return time.Until(due) <= 0
	}
	return read != now
}

func limited(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return classify(call(ctx))
}

// stop empties the cache. The agent answers with why until the cluster lets it in again.
func (a *Agent) stop(why error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.state.Swap(&state{err: why})
	if before.err == nil || errors.Is(before.err, ErrRefused) != errors.Is(why, ErrRefused) {
		a.Log.Error("the agent has stopped serving and cleared its cache", "error", why)
	}
}

// admit extends the admission. The time counts from the question, because the host can delay the answer.
func (a *Agent) admit(before *state, asked time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.state.Load() != before { // a refusal came in between
		return
	}
	next := &state{until: asked.Add(a.Offline), cache: before.cache}
	if before.err != nil || asked.After(before.until) {
		next.cache = newCache()
		a.Log.Info("the cluster allows this guest again")
	}
	a.state.Store(next)
}

// watch follows the cluster's word about this build, and the versions of its keys, until ctx ends.
func (a *Agent) watch(ctx context.Context) {
	ticks := time.NewTicker(checkEvery)
	defer ticks.Stop()
	for silent := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		err := a.check(ctx)
		switch s := a.state.Load(); {
		case ctx.Err() != nil, s.err != nil:
		case err != nil && time.Until(s.until) <= 0:
			a.stop(a.Status())
		case err != nil && !silent:
			a.Log.Warn("the cluster does not answer, and the agent serves from its cache", "for", time.Until(s.until).Round(time.Second), "error", err)
		case err == nil && silent:
			a.Log.Info("the cluster answers again")
		}
		silent = err != nil
		if c, _ := a.current(); c != nil {
			c.sweep(a.Offline)
		}
	}
}

func (a *Agent) check(ctx context.Context) error {
	before, asked := a.state.Load(), time.Now()
	reply, err := a.poll(ctx)
	a.lastPoll.Store(&reply)
	if tag := reply.Changes.Secrets; tag != "" && before.cache != nil {
		before.cache.applyTag(tag, asked)
	}
	if earlier := a.outage.Load(); !errors.Is(err, ErrAway) {
		a.outage.Store(nil)
	} else if earlier == nil {
		a.outage.Store(&outage{asked, err})
	} else {
		a.outage.Store(&outage{earlier.since, err})
	}
	if err == nil {
		a.admit(before, asked)
	} else if errors.Is(err, ErrRefused) {
		a.stop(err)
	}
	return err
}
