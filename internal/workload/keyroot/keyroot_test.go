package keyroot

import (
	"cmp"
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// cluster has the counter 5, and one root for each epoch. The id of a root, and each byte of its keys, is its generation.
type cluster struct {
	epoch, counterRoot uint64 // the current epoch, and the root generation that belongs to the counter
	belowLevel17       bool   // replies do not name their root
	requests, failAt   int    // the requests so far, and the number of the one that fails
	failure            error  // replaces errDown
}

var errDown = errors.New("no quorum")

func (c *cluster) Key(_ context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	c.requests++
	if c.requests == c.failAt {
		return secret.Key{}, api.KeyReply{}, cmp.Or(c.failure, errDown)
	}
	generation := cmp.Or(uint64(req.Root[0]), req.Version.Generation, c.epoch)
	root := byte(max(generation, c.counterRoot))
	reply := api.KeyReply{Epoch: c.epoch, Version: api.Version{Generation: generation, Counter: 5, GenerationID: api.ID{byte(generation)}}}
	if !c.belowLevel17 {
		reply.Root = api.ID{root}
	}
	key, err := secret.New([]byte{root})
	return key, reply, err
}

// The version that ForNewData returns names the root that derived the key. Under a policy, that is the root of the last rotation. Without
// a policy, or below feature level 17, it is the newest root.
func TestHeaderNamesTheRootOfTheVersion(t *testing.T) {
	for _, c := range []struct {
		name, constraint string
		cluster          cluster
		root             byte // the expected root generation
		requests         int  // the expected number of key requests
	}{
		{"never recovered", "POLICY:ab", cluster{epoch: 1, counterRoot: 1}, 1, 1},
		{"recovered, not rotated", "POLICY:ab", cluster{epoch: 3, counterRoot: 1}, 1, 1},
		{"rotated between two recoveries", "POLICY:ab", cluster{epoch: 3, counterRoot: 2}, 2, 2},
		{"rotated after the last recovery", "POLICY:ab", cluster{epoch: 3, counterRoot: 3}, 3, 2},
		{"without a policy", "C:ab", cluster{epoch: 3}, 3, 1},
		{"earlier release, never recovered", "POLICY:ab", cluster{epoch: 1, counterRoot: 1, belowLevel17: true}, 1, 1},
		{"earlier release, recovered", "POLICY:ab", cluster{epoch: 3, counterRoot: 2, belowLevel17: true}, 3, 2},
	} {
		key, reply, err := ForNewData(t.Context(), &c.cluster, api.KeyRequest{Constraint: c.constraint})
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		want := api.Version{Generation: uint64(c.root), Counter: 5, GenerationID: api.ID{c.root}}
		if reply.Version != want || key.Reveal()[0] != c.root || c.cluster.requests != c.requests {
			t.Errorf("%s: a key of root %d with generation %d, after %d requests; want root %d after %d",
				c.name, key.Reveal()[0], reply.Version.Generation, c.cluster.requests, c.root, c.requests)
		}
	}
}

func TestVersionThatIsDisabledBetweenTwoRequestsIsReplaced(t *testing.T) {
	c := &cluster{epoch: 3, counterRoot: 2, failAt: 2, failure: api.NewProblem(api.CodeDisabled, "disabled")}
	if _, _, err := ForNewData(t.Context(), c, api.KeyRequest{Constraint: "POLICY:ab"}); err != nil || c.requests != 4 {
		t.Errorf("got %v after %d requests, want a key after 4", err, c.requests)
	}
}

func TestFailedRequestGivesNoKey(t *testing.T) {
	for failAt := 1; failAt <= 2; failAt++ {
		key, _, err := ForNewData(t.Context(), &cluster{epoch: 3, counterRoot: 2, failAt: failAt}, api.KeyRequest{Constraint: "POLICY:ab"})
		if !errors.Is(err, errDown) || !key.IsZero() {
			t.Errorf("request %d has failed, and the result is %v", failAt, err)
		}
	}
}
