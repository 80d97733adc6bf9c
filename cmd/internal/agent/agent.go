package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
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
	// Session asks the cluster for the whole process. Its answers must update Cluster.Live, and the caller closes it. If it is nil,
	// the agent has its own, which calls Cluster.Poll.
	Session *workload.Session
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

	cache       atomic.Pointer[cache]
	newestSeen  sync.Map // secret name -> the newest secretVersion that was read; it outlives the cache
	refreshedAt atomic.Pointer[time.Time]
	ownsSession bool

	// These belong to observe.
	seen     *workload.Standing
	seenLive workloadkeys.Span
	stopped  error // why the agent was not serving at that time
}

// New polls the cluster, and returns an Agent if the cluster allows this build.
func New(ctx context.Context, cfg Config) (*Agent, error) {
	a := &Agent{Config: cfg, ownsSession: cfg.Session == nil}
	if a.ownsSession {
		a.Session = workload.NewSession(workload.Config{Cluster: workload.PollFunc(cfg.Cluster.Poll), Log: cfg.Log})
	}
	err := a.Session.Connect(ctx, cfg.Cluster.Poll)
	if err == nil && time.Since(a.Session.Current().AnsweredAt) > callTimeout {
		// A guest can wait long for its cluster to boot. Poll again, so that it does not start with an expired answer.
		err = a.Session.Connect(ctx, cfg.Cluster.Poll)
	}
	if err != nil {
		return nil, err
	}
	if cfg.Audit != nil {
		a.Cluster = auditedCluster{Cluster: cfg.Cluster, file: cfg.Audit}
	}
	a.cache.Store(newCache())
	a.seen = a.Session.Current()
	a.Session.Observe(a.observe) // for as long as the Session lives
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
	now := a.Session.Current()
	if err := outageOf(now); err != nil {
		return context.WithTimeoutCause(ctx, MaxOutageWait-time.Since(now.AnsweredAt), err)
	}
	return context.WithTimeout(ctx, max(MaxOutageWait-time.Since(now.AskedAt), callTimeout)) // the last poll is old if the VM was paused
}

// outageOf returns an error if the cluster has not answered the last question, or has refused it because the policy is closed.
func outageOf(now *workload.Standing) error {
	if err := classifyError(now.Err); errors.Is(err, ErrAway) || now.IsClosed() {
		return err
	}
	return nil
}

// currentCache returns the cache, or the reason why the agent is not serving.
func (a *Agent) currentCache() (*cache, error) {
	if err := a.reasonToStop(a.Session.Current()); err != nil {
		return nil, err
	}
	return a.cache.Load(), nil
}

func (a *Agent) reasonToStop(now *workload.Standing) error {
	if now.Verdict != nil {
		return classifyError(now.Verdict)
	}
	if time.Since(now.AnsweredAt) >= a.Offline {
		return fmt.Errorf("%w: it has not answered for %s", ErrAway, a.Offline)
	}
	return nil
}

// AwaitWriting returns nil when Versions may choose the version of new ciphertext, by the same rule as sealing. See
// workload.Session.ForWriting for t.
func (a *Agent) AwaitWriting(ctx context.Context, t time.Time) error {
	if err := a.Status(); err != nil {
		return err
	}
	if now := a.Session.Current(); a.Session.MayWrite(now, t) { // saves the timer
		return nil
	}
	ctx, cancel := a.LimitWait(ctx)
	defer cancel()
	_, err := a.Session.ForWriting(ctx, t)
	return classifyError(err)
}

// Ask makes one call to the cluster, with a timeout. Its error matches one of this package's errors. A policy can refuse
// a single key, so a refused call alone does not empty the cache. Ask then asks about the build, and empties the cache
// only if that is refused too.
func (a *Agent) Ask(ctx context.Context, call func(context.Context) error) error {
	return a.askWithin(ctx, callTimeout, call)
}

func (a *Agent) askWithin(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	err := callWithTimeout(ctx, limit, call)
	if errors.Is(err, ErrRefused) {
		askCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
		defer cancel()
		_ = a.Session.CheckRefusal(askCtx, err) // observe acts on a verdict
	}
	return err
}

// Changes returns the change tags of the last poll. A tag changes whenever the content that it stands for changes. The tags
// are empty if the poll failed.
func (a *Agent) Changes() api.Changes { return a.Session.Current().Changes }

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

// observe brings the cache up to date with the result of a question.
func (a *Agent) observe(now *workload.Standing) {
	before := a.seen
	a.seen = now
	reason := a.reasonToStop(now)
	if reason != nil || now.AskedAt.Sub(before.AnsweredAt) >= a.Offline {
		a.cache.Store(newCache())
	}
	a.logStop(reason)
	if now.Err != nil {
		return
	}

	c := a.cache.Load()
	live := a.Cluster.Live()
	switch {
	case live.Newest < a.seenLive.Newest || live.Oldest < a.seenLive.Oldest: // so any cached reply may be wrong
		a.Log.Error("a recovery has lost a rotation or a retirement: the approvers must sign it again", "newest", live.Newest, "was", a.seenLive.Newest)
		c.clear()
	case now.Epoch != before.Epoch: // the versions can look the same as before a restore, and yet have other keys
		c.keepOnlySecrets()
	}
	a.seenLive = live
	if tag := now.Changes.Secrets; tag != "" && now.PolledAt.After(before.PolledAt) {
		c.applyTag(tag, now.PolledAt)
	}
	if now.Changes.Secrets == "" || now.PolledAt.After(before.PolledAt) {
		c.removeExpired(a.Offline)
	}
}

// logStop logs only a change: the agent was serving until now, or the reason has switched between a refusal and an outage.
func (a *Agent) logStop(reason error) {
	before := a.stopped
	a.stopped = reason
	switch {
	case reason == nil, before != nil && errors.Is(before, ErrRefused) == errors.Is(reason, ErrRefused):
	case errors.Is(reason, ErrRefused):
		a.Log.Error("the agent has stopped serving and cleared its cache")
	default: // unsealing has its own limit
		a.Log.Error("the agent has cleared its cache, and has stopped serving Vault's API", "error", reason)
	}
}
