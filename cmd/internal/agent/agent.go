package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	// pollInterval is the time between two polls. Together with a node's delay, it lets a revocation arrive within 5 seconds.
	pollInterval = 4850 * time.Millisecond
	// callTimeout limits a call to the cluster that the agent will repeat by itself.
	callTimeout = 5 * time.Second

	// MaxOutageWait is how long a program waits for a cluster that does not respond. Clouds pause a VM for up to 20 seconds,
	// and distant nodes then need up to 7 more to elect a leader and respond. Many HTTP clients time out after 30.
	MaxOutageWait = 29 * time.Second

	// DefaultOffline is the default of the flag for Config.Offline.
	DefaultOffline = 15 * time.Minute
	// MinOffline is the smallest value for Config.Offline. It leaves time for two polls.
	MinOffline = 20 * time.Second
)

// Cluster is the part of a cluster's API that the agent uses, for one policy.
type Cluster interface {
	workloadkeys.Source
	// ForReading, ForWriting and Moved work like the methods of workloadkeys.Keys. They update the cluster's record of the
	// oldest version that a key's data needs.
	ForReading(ctx context.Context, name string, counter uint64) (allowed bool, err error)
	ForWriting(ctx context.Context, name string) (oldest uint64, err error)
	Moved(ctx context.Context, name string, version uint64) error
	// Poll fails unless the cluster allows this build. It also updates the result of Live. The reply reflects a state that is
	// at least as recent as the start of the call.
	Poll(ctx context.Context) (api.HoldReply, error)
	// Secret reads the newest version of a secret.
	Secret(ctx context.Context, name string) (*client.Secret, error)
	// Secrets lists the secrets, including deleted ones.
	Secrets(ctx context.Context) (api.SecretList, error)
	// PolicyName returns the name of the policy with this id or name, or "" if there is none.
	PolicyName(ctx context.Context, which string) (string, error)
}

// Config configures an Agent.
type Config struct {
	Cluster Cluster
	// Client is for endpoints that make other calls through Agent.Ask. It is nil if Cluster is a fake.
	Client *client.Client
	// Policy is the constraint that keys, secrets and certificates belong to.
	Policy string
	// Offline is how long the agent serves from its cache after the cluster last confirmed that this build is allowed.
	Offline time.Duration
	Log     *slog.Logger
	// Audit records the requests of all endpoints. It may be nil.
	Audit *AuditFile
	// Sealing provides the calls of the module's root package. They do not use the agent's cache. It is nil without a policy.
	Sealing *sealing.Connection
}

// Agent fetches and caches keys and secrets for the endpoints of one guest. It is safe for concurrent use.
type Agent struct {
	Config

	mu         sync.Mutex // serializes changes of admission
	admission  atomic.Pointer[admission]
	newestSeen sync.Map // secret name -> the newest secretVersion that was read; it outlives the cache

	outage     atomic.Pointer[outage]        // nil while the cluster answers the polls
	answeredAt atomic.Pointer[time.Time]     // the start of the last poll before any outage
	lastPoll   atomic.Pointer[api.HoldReply] // points to a zero reply after a failed poll
}

// outage describes a series of consecutive polls that the cluster has not answered, or has refused because the policy is closed.
type outage struct {
	since time.Time
	err   error // of the last poll
}

// admission is the cluster's latest decision on whether this build is allowed. A value is immutable; the agent replaces it
// as a whole.
type admission struct {
	until time.Time // when the admission expires
	err   error     // why the agent serves nothing; if it is set, cache is nil
	cache *cache
}

// New polls the cluster, and returns an Agent if the cluster allows this build.
func New(ctx context.Context, cfg Config) (*Agent, error) {
	pollStart := time.Now() // the admission counts from here, because the host can delay the reply
	reply, err := cfg.Cluster.Poll(ctx)
	if err == nil && time.Since(pollStart) > callTimeout {
		// A guest can wait long for its cluster to boot. Poll again, so that it does not start with an expired admission.
		pollStart = time.Now()
		reply, err = cfg.Cluster.Poll(ctx)
	}
	if err != nil {
		return nil, err
	}
	if cfg.Audit != nil {
		cfg.Cluster = auditedCluster{Cluster: cfg.Cluster, file: cfg.Audit}
	}
	a := &Agent{Config: cfg}
	a.lastPoll.Store(&reply)
	a.answeredAt.Store(&pollStart)
	a.admission.Store(&admission{until: pollStart.Add(cfg.Offline), cache: newCache()})
	return a, nil
}

// Status returns nil while the agent is serving. Otherwise the error matches ErrRefused or ErrAway. It does not block.
func (a *Agent) Status() error {
	_, err := a.currentCache()
	return err
}

// LimitWait returns a context for a call that may need the cluster. It ends MaxOutageWait after the last poll that was answered. So no
// call waits beyond that time of an outage, and later ones fail at once, with the cause.
func (a *Agent) LimitWait(ctx context.Context) (context.Context, context.CancelFunc) {
	left := MaxOutageWait - time.Since(*a.answeredAt.Load())
	if o := a.outage.Load(); o != nil {
		return context.WithTimeoutCause(ctx, left, o.err)
	}
	return context.WithTimeout(ctx, max(left, callTimeout)) // the last poll is old if the VM was paused
}

// currentCache returns the cache, or the reason why the agent is not serving.
func (a *Agent) currentCache() (*cache, error) {
	current := a.admission.Load()
	if current.err == nil && time.Until(current.until) <= 0 {
		return nil, fmt.Errorf("%w: it has not answered for %s", ErrAway, a.Offline)
	}
	return current.cache, current.err
}

// Ask makes one call to the cluster, with a timeout. Its error matches one of this package's errors. A policy can refuse
// a single key, so a refused call alone does not empty the cache. Ask then polls the cluster, and empties the cache only
// if the poll is refused too.
func (a *Agent) Ask(ctx context.Context, call func(context.Context) error) error {
	return a.askWithin(ctx, callTimeout, call)
}

func (a *Agent) askWithin(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	err := callWithTimeout(ctx, limit, call)
	if errors.Is(err, ErrRefused) {
		if _, pollErr := a.pollCluster(context.WithoutCancel(ctx)); errors.Is(pollErr, ErrRefused) {
			a.stopServing(err)
		}
	}
	return err
}

func (a *Agent) pollCluster(ctx context.Context) (api.HoldReply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	before := a.Cluster.Live()
	reply, err := a.Cluster.Poll(ctx)
	if err != nil {
		return api.HoldReply{}, classifyError(err)
	}
	a.noticeLostVersions(before, a.Cluster.Live())
	return reply, nil
}

// Changes returns the change tags of the last poll. A tag changes whenever the content that it stands for changes. The tags
// are empty if the poll failed.
func (a *Agent) Changes() api.Changes { return a.lastPoll.Load().Changes }

// MustRead reports whether content must be read again. It compares the content's change tag from before the last read with its
// current tag. If either tag is missing, it reports whether rereadAt has been reached.
func MustRead(readTag, currentTag string, rereadAt time.Time) bool {
	if readTag == "" || currentTag == "" {
		return time.Until(rereadAt) <= 0
	}
	return readTag != currentTag
}

func callWithTimeout(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return classifyError(call(ctx))
}

// stopServing drops the cache. The agent fails all requests with the given reason, until the cluster allows this build again.
func (a *Agent) stopServing(reason error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.admission.Swap(&admission{err: reason})
	// Log only a change: the agent was serving until now, or the reason has switched between a refusal and an outage.
	if before.err == nil || errors.Is(before.err, ErrRefused) != errors.Is(reason, ErrRefused) {
		message := "the agent has stopped serving and cleared its cache"
		if !errors.Is(reason, ErrRefused) { // unsealing has its own limit
			message = "the agent has cleared its cache, and has stopped serving Vault's API"
		}
		a.Log.Error(message, "error", reason)
	}
}

// extendAdmission records a successful poll. The argument previous is the admission that was in force when the poll
// started. The new admission counts from the start of the poll, because the host can delay the reply.
func (a *Agent) extendAdmission(previous *admission, pollStart time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.admission.Load() != previous { // a refusal arrived during the poll
		return
	}
	next := &admission{until: pollStart.Add(a.Offline), cache: previous.cache}
	if previous.err != nil || pollStart.After(previous.until) {
		next.cache = newCache()
		a.Log.Info("the cluster allows this guest again")
	}
	a.admission.Store(next)
}

// watchCluster polls the cluster until ctx ends, to track whether this build is allowed and which key versions exist.
func (a *Agent) watchCluster(ctx context.Context) {
	ticks := time.NewTicker(pollInterval)
	defer ticks.Stop()
	wasFailing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}

		err := a.checkAdmission(ctx)
		current := a.admission.Load()
		switch {
		case ctx.Err() != nil, current.err != nil:
			// The agent is shutting down, or stopServing has already logged the reason.
		case err != nil && time.Until(current.until) <= 0:
			a.stopServing(a.Status()) // the admission has expired, and Status returns the error for that
		case err != nil && !wasFailing:
			a.Log.Warn("the cluster does not answer, and the agent serves from its cache", "for", time.Until(current.until).Round(time.Second), "error", err)
		case err == nil && wasFailing:
			a.Log.Info("the cluster answers again")
		}
		wasFailing = err != nil

		if c, _ := a.currentCache(); c != nil {
			c.removeExpired(a.Offline)
		}
	}
}

// checkAdmission polls the cluster once, and updates the cache, the outage and the admission with the result.
func (a *Agent) checkAdmission(ctx context.Context) error {
	before := a.admission.Load()
	pollStart := time.Now()
	reply, err := a.pollCluster(ctx)
	a.lastPoll.Store(&reply)
	if tag := reply.Changes.Secrets; tag != "" && before.cache != nil {
		before.cache.applyTag(tag, pollStart)
	}

	earlier := a.outage.Load()
	switch {
	case !errors.Is(err, ErrAway) && refusal.RepairOf(err) != refusal.Reopening:
		a.answeredAt.Store(&pollStart)
		a.outage.Store(nil)
	case earlier == nil:
		a.outage.Store(&outage{since: pollStart, err: err})
	default:
		a.outage.Store(&outage{since: earlier.since, err: err})
	}

	if err == nil {
		a.extendAdmission(before, pollStart)
	} else if errors.Is(err, ErrRefused) {
		a.stopServing(err)
	}
	return err
}
