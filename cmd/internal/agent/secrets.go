package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// RereadEvery is the time between two reads of an unchanged secret, so that the transparency log records its use.
const RereadEvery = 24 * time.Hour

const (
	secretFresh = time.Minute      // after a read, or after a poll that shows no change
	listFresh   = 10 * time.Second // a list is no record
	infoBytes   = 400              // counted for each secret in a list
)

var errNoPolicy = fmt.Errorf("%w: secrets belong to a policy, and the agent has none: start it with --policy POLICY:<id>", ErrInvalid)

// edition orders the versions of a secret. A recovery begins a new epoch, and may have lost versions.
type edition struct{ epoch, version uint64 }

// taggedSecret is a cached secret. It is current while the polls return its tag.
type taggedSecret struct {
	*client.Secret
	tag      string    // from a poll that ended before the secret was read or listed
	released time.Time // when it was read
}

// Secret returns the newest version of a secret of the policy. A new version or a deletion shows after the next poll, or within a
// minute if the nodes are too old for tags. The caller must not change the result.
func (a *Agent) Secret(ctx context.Context, name string) (*client.Secret, error) {
	return a.cachedSecret(ctx, name, 0)
}

func (a *Agent) cachedSecret(ctx context.Context, name string, wanted uint64) (*client.Secret, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, errNoPolicy
	}
	key := cacheKey{kind: "secret", name: name}
	s, err := cached(ctx, a, key, secretFresh, func(ctx context.Context) (_ taggedSecret, size int, err error) {
		poll := a.lastPoll.Load()
		s, unchanged := a.findUnchanged(ctx, key, poll)
		if s.tag = poll.Changes.Secrets; !unchanged || s.Version < wanted {
			s.released = time.Now()
			if s.Secret, err = a.Cluster.Secret(ctx, name); err != nil {
				return s, 0, err
			}
		}
		return s, len(s.Value) + 2048, a.noRollback(name, edition{s.Epoch, s.Version}) // with its receipt
	})
	return s.Secret, err
}

// findUnchanged returns a cached secret if the tag has changed only because of other secrets. That saves a key release.
func (a *Agent) findUnchanged(ctx context.Context, key cacheKey, poll *api.HoldReply) (s taggedSecret, ok bool) {
	if c, _ := a.current(); c != nil {
		if e := c.get(key); e != nil {
			s, ok = e.value.(taggedSecret)
		}
	}
	tag := poll.Changes.Secrets
	if !ok || tag == "" || tag == s.tag || s.Epoch != poll.Epoch || time.Since(s.released) >= RereadEvery {
		return s, false
	}
	list, err := a.listSecrets(ctx, cacheKey{kind: "list", name: tag, strict: true}, listFresh)
	return s, err == nil && !list.Unconfirmed && slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool {
		return info.Name == key.name && info.Version == s.Version && !info.Deleted
	})
}

// SecretAtLeast is Secret for a reader who knows of a version. The error is ErrNotFound only if the cluster has no such version yet.
func (a *Agent) SecretAtLeast(ctx context.Context, name string, version uint64) (*client.Secret, error) {
	s, err := a.Secret(ctx, name)
	if err != nil || s.Version >= version {
		return s, err
	}
	list, err := a.listSecrets(ctx, cacheKey{kind: "list", strict: true}, 100*time.Millisecond) // a list is no record, but a read is
	if err != nil {
		return nil, err
	}
	if !list.Unconfirmed && !slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == name && info.Version >= version }) {
		return nil, ErrNotFound
	}
	if c, _ := a.current(); c != nil {
		c.expire(cacheKey{kind: "secret", name: name})
	}
	if s, err = a.cachedSecret(ctx, name, version); err == nil && s.Version < version {
		return nil, fmt.Errorf("%w: version %d of the secret has not arrived", ErrAway, version)
	}
	return s, err
}

// noRollback refuses a version of a secret that is older than one that the agent has read.
func (a *Agent) noRollback(name string, got edition) error {
	for {
		stored, _ := a.seen.LoadOrStore(name, got)
		seen := stored.(edition)
		if cmp.Or(cmp.Compare(got.epoch, seen.epoch), cmp.Compare(got.version, seen.version)) < 0 {
			a.Log.Error("rejected an outdated version of a secret", "secret", name, "version", got.version, "seen", seen.version)
			return fmt.Errorf("%w: it shows version %d of the secret, which is older than version %d", ErrAway, got.version, seen.version)
		}
		if a.seen.CompareAndSwap(name, seen, got) {
			return nil
		}
	}
}

// Secrets describes the secrets of the policy, also the deleted ones. The caller must not change the result.
func (a *Agent) Secrets(ctx context.Context) (api.SecretList, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return api.SecretList{}, errNoPolicy
	}
	return a.listSecrets(ctx, cacheKey{kind: "list"}, listFresh)
}

func (a *Agent) listSecrets(ctx context.Context, key cacheKey, fresh time.Duration) (api.SecretList, error) {
	return cached(ctx, a, key, fresh, func(ctx context.Context) (api.SecretList, int, error) {
		list, err := a.Cluster.Secrets(ctx)
		return list, len(list.Secrets) * infoBytes, err
	})
}

// PolicyName returns the name of a policy, as team/name, or "" if there is no such policy. The argument is a name or a constraint.
func (a *Agent) PolicyName(ctx context.Context, which string) (string, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return "", errNoPolicy
	}
	return cached(ctx, a, cacheKey{kind: "policy", name: which}, secretFresh, func(ctx context.Context) (string, int, error) {
		name, err := a.Cluster.PolicyName(ctx, strings.TrimPrefix(which, "POLICY:"))
		return name, 0, err
	})
}

// Connected returns the Cluster behind a client.
func Connected(c *client.Client, keys *workloadkeys.Keys) Cluster { return connected{keys, c} }

type connected struct {
	*workloadkeys.Keys
	client *client.Client
}

// Held refuses while a recovery may have lost the hold, or a rotation. The agent has no store that would notice either.
func (c connected) Held(ctx context.Context, h workloadkeys.Holder) (uint64, error) {
	if !c.Governed() {
		return c.Keys.Held(ctx, h)
	}
	name, err := c.Name(ctx, h.Name)
	if err != nil {
		return 0, err
	}
	return name.Version().Counter, name.Confirmed()
}

func (c connected) PolicyName(ctx context.Context, which string) (string, error) {
	found, err := c.client.Policy(ctx, which)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNotFound {
		return "", nil
	}
	return found.Name, err
}

func (c connected) Secret(ctx context.Context, name string) (*client.Secret, error) {
	return c.client.Secret(ctx, c.Constraint(), name)
}

func (c connected) Secrets(ctx context.Context) (api.SecretList, error) {
	return c.client.Secrets(ctx, api.SecretListRequest{Constraint: c.Constraint()})
}
