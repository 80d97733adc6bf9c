package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// RereadEvery is the time between two reads of an unchanged secret, so that the transparency log records its use.
const RereadEvery = 24 * time.Hour

const (
	secretTTL    = time.Minute      // counts from a read, or from a poll that shows no change
	listTTL      = 10 * time.Second // short, because listing adds no record to the transparency log
	infoBytes    = 400              // counted in the cache for each secret in a list
	receiptBytes = 2048             // counted in the cache for the receipt of a secret
)

var errNoPolicy = fmt.Errorf("%w: secrets belong to a policy, and the agent has none: start it with --policy POLICY:<id>", ErrInvalid)

// secretVersion orders the versions of a secret. The epoch comes first, because a recovery starts a new epoch and may have
// lost versions.
type secretVersion struct{ epoch, version uint64 }

// taggedSecret is a cached secret with a change tag. The cluster changes that tag whenever any secret of the policy changes, so
// the secret is up to date as long as the agent's polls return the same tag.
type taggedSecret struct {
	*client.Secret
	tag    string // from a poll that ended before the secret was read or listed
	readAt time.Time
}

// Secret returns the newest version of a secret of the policy. A new version or a deletion becomes visible after the next
// poll. The caller must not modify the result.
func (a *Agent) Secret(ctx context.Context, name string) (*client.Secret, error) {
	const anyVersion = 0
	return a.cachedSecret(ctx, name, anyVersion)
}

// cachedSecret returns a secret through the cache. When it refreshes a stale entry, it always rereads a secret whose version
// is below minVersion.
func (a *Agent) cachedSecret(ctx context.Context, name string, minVersion uint64) (*client.Secret, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, errNoPolicy
	}
	key := cacheKey{kind: "secret", name: name}
	s, err := getOrFetch(ctx, a, key, secretTTL, func(ctx context.Context) (_ taggedSecret, size int, err error) {
		poll := a.Session.Current()
		s, unchanged := a.findUnchanged(ctx, key, poll)
		s.tag = poll.Changes.Secrets
		if !unchanged || s.Version < minVersion {
			s.readAt = time.Now()
			s.Secret, err = a.Cluster.Secret(ctx, name)
			if err != nil {
				return s, 0, err
			}
		}
		err = a.checkNoRollback(name, secretVersion{epoch: s.Epoch, version: s.Version})
		return s, len(s.Value) + receiptBytes, err
	})
	return s.Secret, err
}

// findUnchanged returns the cached secret. It sets ok if the change tag has changed, but only because of other secrets,
// so that this secret need not be read again. It checks that with a list of the secrets, which is cheaper than a read,
// because a read counts as a key release.
func (a *Agent) findUnchanged(ctx context.Context, key cacheKey, poll *workload.Standing) (s taggedSecret, ok bool) {
	if c, _ := a.currentCache(); c != nil {
		if e := c.get(key); e != nil {
			s, ok = e.value.(taggedSecret)
		}
	}
	if !ok {
		return s, false
	}
	tag := poll.Changes.Secrets
	tagChanged := tag != "" && tag != s.tag
	if !tagChanged || s.Epoch != poll.Epoch || time.Since(s.readAt) >= RereadEvery {
		return s, false
	}

	// The tag is part of the cache key, so that a list from before the change is not reused.
	list, err := a.listSecrets(ctx, cacheKey{kind: "list", name: tag, strict: true}, listTTL)
	if err != nil || list.Unconfirmed {
		return s, false
	}
	return s, slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool {
		return info.Name == key.name && info.Version == s.Version && !info.Deleted
	})
}

// SecretAtLeast is like Secret, but returns the given version or a newer one. If the cache has an older version, it asks the
// cluster, and returns ErrNotFound only if the cluster does not have that version yet.
func (a *Agent) SecretAtLeast(ctx context.Context, name string, version uint64) (*client.Secret, error) {
	s, err := a.Secret(ctx, name)
	if err != nil || s.Version >= version {
		return s, err
	}

	// Check the list first, because a read would add a record to the transparency log.
	const freshListTTL = 100 * time.Millisecond
	list, err := a.listSecrets(ctx, cacheKey{kind: "list", strict: true}, freshListTTL)
	if err != nil {
		return nil, err
	}
	listed := slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == name && info.Version >= version })
	if !list.Unconfirmed && !listed {
		return nil, ErrNotFound
	}

	if c, _ := a.currentCache(); c != nil {
		c.markStale(cacheKey{kind: "secret", name: name})
	}
	s, err = a.cachedSecret(ctx, name, version)
	if err == nil && s.Version < version {
		return nil, fmt.Errorf("%w: version %d of the secret has not arrived", ErrAway, version)
	}
	return s, err
}

// checkNoRollback refuses a version of a secret that is older than one that the agent has already read. It records
// each version that it accepts as the newest one seen.
func (a *Agent) checkNoRollback(name string, got secretVersion) error {
	for {
		stored, _ := a.newestSeen.LoadOrStore(name, got)
		seen := stored.(secretVersion)
		if cmp.Or(cmp.Compare(got.epoch, seen.epoch), cmp.Compare(got.version, seen.version)) < 0 {
			a.Log.Error("rejected an outdated version of a secret", "secret", name, "version", got.version, "seen", seen.version)
			return fmt.Errorf("%w: it shows version %d of the secret, which is older than version %d", ErrAway, got.version, seen.version)
		}
		if a.newestSeen.CompareAndSwap(name, seen, got) { // fails after a concurrent update; then compare again
			return nil
		}
	}
}

// Secrets describes the secrets of the policy, including deleted ones. The caller must not modify the result.
func (a *Agent) Secrets(ctx context.Context) (api.SecretList, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return api.SecretList{}, errNoPolicy
	}
	return a.listSecrets(ctx, cacheKey{kind: "list"}, listTTL)
}

func (a *Agent) listSecrets(ctx context.Context, key cacheKey, ttl time.Duration) (api.SecretList, error) {
	return getOrFetch(ctx, a, key, ttl, func(ctx context.Context) (api.SecretList, int, error) {
		list, err := a.Cluster.Secrets(ctx)
		return list, len(list.Secrets) * infoBytes, err
	})
}

// PolicyName returns the name of a policy, as team/name, or "" if there is no such policy. The argument is a name or a constraint.
func (a *Agent) PolicyName(ctx context.Context, which string) (string, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return "", errNoPolicy
	}
	return getOrFetch(ctx, a, cacheKey{kind: "policy", name: which}, secretTTL, func(ctx context.Context) (string, int, error) {
		name, err := a.Cluster.PolicyName(ctx, strings.TrimPrefix(which, "POLICY:"))
		return name, 0, err
	})
}

// Connected returns a Cluster that calls a real cluster through c and keys.
func Connected(c *client.Client, keys *workloadkeys.Keys) Cluster {
	return clientCluster{Keys: keys, client: c}
}

type clientCluster struct {
	*workloadkeys.Keys
	client *client.Client
}

// Held returns the version of a key's hold, which is the cluster's record of the oldest version that the key's data needs. It
// fails while a recovery may have lost the hold or a rotation, because the agent has no persistent state with which it could
// detect either loss.
func (c clientCluster) Held(ctx context.Context, h workloadkeys.Holder) (uint64, error) {
	if !c.Governed() { // the keys do not belong to a policy
		return c.Keys.Held(ctx, h)
	}
	name, err := c.Name(ctx, h.Name)
	if err != nil {
		return 0, err
	}
	unconfirmedErr := name.Confirmed() // nil unless a recovery may have lost something
	return name.Version().Counter, unconfirmedErr
}

func (c clientCluster) PolicyName(ctx context.Context, which string) (string, error) {
	found, err := c.client.Policy(ctx, which)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNotFound {
		return "", nil
	}
	return found.Name, err
}

func (c clientCluster) Secret(ctx context.Context, name string) (*client.Secret, error) {
	return c.client.Secret(ctx, c.Constraint(), name)
}

func (c clientCluster) Secrets(ctx context.Context) (api.SecretList, error) {
	return c.client.Secrets(ctx, api.SecretListRequest{Constraint: c.Constraint()})
}
