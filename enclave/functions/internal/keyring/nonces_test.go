package keyring

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// signingCluster answers each request after 10 ms, and counts them.
type signingCluster struct {
	workloadkeys.Source
	requests    atomic.Int64
	hangs       bool
	ignoreNonce bool // as nodes of 0.14.0 do
}

func (*signingCluster) Statement(context.Context, string, uint64) (json.RawMessage, error) {
	return nil, errors.ErrUnsupported
}

func (c *signingCluster) NewestPublicKey(ctx context.Context, _ string, nonce api.ID) (api.PublicKeyReply, error) {
	c.requests.Add(1)
	time.Sleep(10 * time.Millisecond)
	if c.hangs {
		<-ctx.Done()
		return api.PublicKeyReply{}, errors.New("dial 10.0.0.1: timeout")
	}
	if c.ignoreNonce {
		nonce = api.ID{}
	}
	return api.PublicKeyReply{Nonce: nonce}, nil
}

func nonceOf(page int) api.ID { return sha256.Sum256(fmt.Append(nil, page)) }

// askAsPages lets pages ask at the given interval, and checks each path. It returns how many pages were refused as busy.
func askAsPages(t *testing.T, n *Nonces, pages int, interval time.Duration) int64 {
	var busy atomic.Int64
	var asking sync.WaitGroup
	for page := range pages {
		time.Sleep(interval)
		asking.Go(func() {
			node := nonceOf(page)
			key, path, err := n.Ask(t.Context(), node.String())
			if p, ok := errors.AsType[*wire.Problem](err); ok && p.Code == wire.CodeBusy {
				busy.Add(1)
				return
			}
			for _, sibling := range path {
				node = hashPair(node, sibling)
			}
			if err != nil || node != key.Nonce || len(path) > 14 {
				t.Errorf("page %d: a path of %d hashes leads to %s, want at most 14 that lead to %s (%v)", page, len(path), node, key.Nonce, err)
			}
		})
	}
	asking.Wait()
	return busy.Load()
}

func TestPagesShareRequestsToTheCluster(t *testing.T) {
	for _, c := range []struct {
		name              string
		pages             int
		interval          time.Duration
		maxRequests, busy int64
	}{
		{"10,000 at once", 10_000, 0, 1, 0},
		{"more than a batch", maxNonces + 5, 0, 1, 5},
		{"1,000 in a minute", 1000, 60 * time.Millisecond, 600, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := &signingCluster{}
			n := NewNonces(cluster)
			askAsPages(t, n, 1, 0) // the next batch now stays open for nonceGap
			busy := askAsPages(t, n, c.pages, c.interval)
			requests := cluster.requests.Load() - 1
			t.Logf("%s: %d requests", c.name, requests)
			if requests > c.maxRequests || busy != c.busy {
				t.Errorf("%s: %d requests and %d refusals, want at most %d and exactly %d", c.name, requests, busy, c.maxRequests, c.busy)
			}
		})
	}
}

func TestNonceIsRefusedWithItsCause(t *testing.T) {
	for _, c := range []struct {
		cluster     *signingCluster
		nonce, want string
	}{
		{&signingCluster{hangs: true}, nonceOf(1).String(), "cannot reach it"},
		{&signingCluster{ignoreNonce: true}, nonceOf(1).String(), "upgrade them"},
		{&signingCluster{}, "", "64 random hexadecimal digits"},
		{&signingCluster{}, api.ID{}.String(), "64 random hexadecimal digits"},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, _, err := NewNonces(c.cluster).Ask(t.Context(), c.nonce)
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "10.0.0.1") {
				t.Errorf("got %v, want %q and no address", err, c.want)
			}
		})
	}
}
