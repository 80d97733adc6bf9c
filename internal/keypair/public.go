package keypair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// ErrNoPolicy means that the policy of an address does not exist.
var ErrNoPolicy = errors.New("the cluster does not have the address's policy")

// Public is what outsiders need of a pair. It never changes.
type Public struct {
	// Keys has the newest version for Encryption, and the enabled versions for Signing, newest first.
	Keys []api.PublicKeyReply
	// AskedAt is when the question about the versions began. Its end says nothing, because the host can delay a reply.
	AskedAt time.Time

	versions workloadkeys.Span
}

// FetchPublic asks which versions a pair has now, and returns their public keys. It reuses the keys of earlier, which may be nil, if
// nothing has changed. It refuses a policy that awaits its repair, because the restore may have lost a rotation.
func FetchPublic(ctx context.Context, cluster *client.Client, a Address, purpose string, earlier *Public) (p *Public, _ error) {
	var askedAt time.Time
	ask := func() (answer, error) {
		askedAt = time.Now()
		return askVersions(ctx, cluster, a.Policy)
	}
	first, err := ask()
	if err != nil {
		return nil, err
	}
	err = workloadkeys.FollowVersions(first, ask, func(now answer) (err error) {
		p = &Public{AskedAt: askedAt, versions: now.versions}
		p.Keys, err = fetchKeys(ctx, cluster, a, purpose, now, earlier)
		return err
	})
	if err != nil {
		return nil, err
	}
	return p, nil
}

// answer is what the cluster has said about a policy.
type answer struct {
	epoch    uint64
	versions workloadkeys.Span
}

func askVersions(ctx context.Context, cluster *client.Client, policy string) (answer, error) {
	// That name has no hold, so the answer is about the whole policy. A single hold can be confirmed earlier.
	now, err := cluster.Versions(ctx, api.VersionsRequest{Constraint: policy, Name: api.PollHolder})
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return answer{}, fmt.Errorf("%w, %s", ErrNoPolicy, policy)
	}
	if err != nil {
		return answer{}, err
	}
	if now.Unconfirmed {
		return answer{}, fmt.Errorf("%s: %w", policy, workloadkeys.ErrUnconfirmed)
	}
	return answer{epoch: now.Epoch, versions: workloadkeys.SpanOf(now.Live)}, nil
}

func fetchKeys(ctx context.Context, cluster *client.Client, a Address, purpose string, now answer, earlier *Public) ([]api.PublicKeyReply, error) {
	var keys []api.PublicKeyReply
	count := 1
	if purpose == Signing {
		count = MaxSetSize
	}
	for counter := now.versions.Newest; len(keys) == 0 || (counter >= now.versions.OldestEnabled() && len(keys) < count); counter-- {
		// The first generation selects the root that belongs to the counter, as it does for the private key.
		version := api.Version{Generation: api.FirstGeneration, Counter: counter}
		key, err := cluster.PublicKey(ctx, api.PublicKeyRequest{Constraint: a.Policy, Name: a.Name, Purpose: purpose, Version: version})
		if err != nil {
			return nil, err
		}
		if key.Epoch != now.epoch {
			return nil, fmt.Errorf("%w: the cluster was restored between two requests", client.ErrReply)
		}
		if earlier != nil && earlier.versions == now.versions && earlier.Keys[0].Epoch == now.epoch {
			return earlier.Keys, nil // only after one request, which shows that the policy still has the name
		}
		keys = append(keys, key)
	}
	return keys, nil
}
