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
func FetchPublic(ctx context.Context, cluster *client.Client, a Address, purpose string, earlier *Public) (*Public, error) {
	askedAt := time.Now()
	// That name has no hold, so the answer is about the whole policy. A single hold can be confirmed earlier.
	now, err := cluster.Versions(ctx, api.VersionsRequest{Constraint: a.Policy, Name: api.PollHolder})
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return nil, fmt.Errorf("%w, %s", ErrNoPolicy, a.Policy)
	}
	if err != nil {
		return nil, err
	}
	if now.Unconfirmed {
		return nil, fmt.Errorf("%s: %w", a.Policy, workloadkeys.ErrUnconfirmed)
	}
	p := &Public{AskedAt: askedAt, versions: workloadkeys.SpanOf(now.Live)}
	count := 1
	if purpose == Signing {
		count = MaxSetSize
	}
	for counter := p.versions.Newest; len(p.Keys) == 0 || (counter >= p.versions.OldestEnabled() && len(p.Keys) < count); counter-- {
		// The first generation selects the root that belongs to the counter, as it does for the private key.
		version := api.Version{Generation: api.FirstGeneration, Counter: counter}
		key, err := cluster.PublicKey(ctx, api.PublicKeyRequest{Constraint: a.Policy, Name: a.Name, Purpose: purpose, Version: version})
		if err != nil {
			return nil, err
		}
		if key.Epoch != now.Epoch {
			return nil, fmt.Errorf("%w: the cluster was restored between two requests", client.ErrReply)
		}
		if earlier != nil && earlier.versions == p.versions && earlier.Keys[0].Epoch == now.Epoch {
			p.Keys = earlier.Keys // only after one request, which shows that the policy still has the name
			break
		}
		p.Keys = append(p.Keys, key)
	}
	return p, nil
}
