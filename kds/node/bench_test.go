package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// timedTEE records the quotes of an enclave, and the time that they take.
type timedTEE struct {
	enclave.TEE
	tally *tally
}

type tally struct {
	mu      sync.Mutex
	quotes  [][]byte
	quoting time.Duration
}

func (t timedTEE) Quote(ctx context.Context, data [enclave.ReportDataSize]byte) ([]byte, error) {
	start := time.Now()
	quote, err := t.TEE.Quote(ctx, data)
	t.tally.mu.Lock()
	defer t.tally.mu.Unlock()
	t.tally.quoting += time.Since(start)
	t.tally.quotes = append(t.tally.quotes, quote)
	return quote, err
}

// takeQuotes empties the tally.
func (t *tally) takeQuotes() (quotes [][]byte, quoting time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	quotes, quoting = t.quotes, t.quoting
	t.quotes, t.quoting = nil, 0
	return quotes, quoting
}

// BenchmarkRejoin kills a follower of three nodes with a small state and boots its machine again: from the start of the
// boot until it is a voter and serves. Attestation's part is reported beside it: how many quotes all nodes made
// meanwhile, and what it takes to make and to verify those one after another, with the verifier's caches as they are in a
// running node. Quotes are the simulator's; their formats, signatures and chains are the real ones.
func BenchmarkRejoin(b *testing.B) {
	s := newSite(b)
	seen := &tally{}
	boot := func(slot string) *runningNode {
		cfg := s.nodeConfig(slot, timedTEE{s.launchEnclave("machine-"+slot, nodeImage), seen})
		if s.pins.ClusterID.IsZero() {
			s.configureGenesis(&cfg)
		}
		r := s.runNewNode(cfg)
		s.awaitReady(r)
		return r
	}
	for _, slot := range []string{"a", "b", "c"} {
		boot(slot)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
	if err != nil {
		b.Fatal(err)
	}
	var rejoin, quoting, verifying []time.Duration
	var quotes int
	const most = 10 // the rate limit allows six boots in a row for a slot, and two slots alternate
	for b.Loop() {
		if len(rejoin) == most {
			continue
		}
		leader := s.awaitLeader()
		i := slices.IndexFunc(s.nodes, func(n *runningNode) bool { return n != leader }) // the one that has been up longest
		dead := s.nodes[i]
		dead.Close()
		<-dead.done
		s.mu.Lock()
		s.nodes = slices.Delete(s.nodes, i, i+1)
		s.mu.Unlock()
		seen.takeQuotes()
		start := time.Now()
		boot(dead.slot)
		rejoin = append(rejoin, time.Since(start))
		made, took := seen.takeQuotes()
		quotes += len(made)
		quoting, verifying = append(quoting, took), append(verifying, s.timeVerification(verifier, made))
	}
	median := func(list []time.Duration) float64 {
		slices.Sort(list)
		return float64(list[len(list)/2].Microseconds()) / 1000
	}
	total, making, check := median(rejoin), median(quoting), median(verifying)
	b.Logf("%d rounds: median %.1f ms from start to ready (least %v, most %v); %.1f quotes each time: %.1f ms to make, %.1f ms to verify",
		len(rejoin), total, rejoin[0].Round(time.Millisecond), rejoin[len(rejoin)-1].Round(time.Millisecond),
		float64(quotes)/float64(len(rejoin)), making, check)
	b.ReportMetric(total, "rejoin-ms")
	b.ReportMetric(making+check, "attestation-ms")
	b.ReportMetric(0, "ns/op")
}

// timeVerification measures the verification of quotes, one after another.
func (s *site) timeVerification(v *attest.Verifier, quotes [][]byte) (took time.Duration) {
	s.t.Helper()
	for _, raw := range quotes {
		c, err := s.world.Collateral(s.t.Context(), raw)
		if err != nil {
			s.t.Fatal(err)
		}
		start := time.Now()
		q, err := attest.Parse(raw)
		if err != nil {
			s.t.Fatal(err)
		}
		if _, err := v.Verify(q, c, s.now()); err != nil {
			s.t.Fatal(err)
		}
		took += time.Since(start)
	}
	return took
}

// withSlowQuotes lets an enclave's machine take as long for a quote as a TDX guest under Linux.
func withSlowQuotes(e *sim.Enclave) *sim.Enclave {
	e.Machine().SetQuoteTime(1020 * time.Millisecond)
	return e
}

// BenchmarkSlowQuotes measures the time to bootstrap a cluster of three nodes when each quote takes a second, as in a TDX guest.
func BenchmarkSlowQuotes(b *testing.B) {
	for b.Loop() {
		s := newSite(b)
		start := time.Now()
		for i, slot := range []string{"a", "b", "c"} {
			cfg := s.nodeConfig(slot, withSlowQuotes(s.launchEnclave("machine-"+slot, nodeImage)))
			if i == 0 {
				s.configureGenesis(&cfg)
			}
			s.awaitReady(s.runNewNode(cfg))
			b.Logf("node %s serves after %.1f s", slot, time.Since(start).Seconds())
		}
		b.ReportMetric(time.Since(start).Seconds(), "s-until-ready")
		s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
	}
	b.ReportMetric(0, "ns/op")
}

// BenchmarkCrowd has a thousand apps, each in a TDX guest of its own, ask three such nodes for a key within one second.
func BenchmarkCrowd(b *testing.B) {
	const appCount = 1000
	s := newSite(b)
	for i, slot := range []string{"a", "b", "c"} {
		cfg := s.nodeConfig(slot, withSlowQuotes(s.launchEnclave("machine-"+slot, nodeImage)))
		if i == 0 {
			s.configureGenesis(&cfg)
		}
		s.awaitReady(s.runNewNode(cfg))
	}
	clients := make([]*client.Client, appCount)
	for i := range clients {
		clients[i] = s.clientOf(withSlowQuotes(s.launchEnclave(fmt.Sprint("app-", i), appImage)), s.apiEndpoints()...)
	}
	for b.Loop() {
		var wg sync.WaitGroup
		took, errs := make([]time.Duration, appCount), make([]error, appCount)
		for i, c := range clients {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * time.Second / appCount)
				start := time.Now()
				_, _, errs[i] = c.Key(b.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
				took[i] = time.Since(start)
			})
		}
		wg.Wait()
		failed := 0
		for _, err := range errs {
			if err != nil {
				failed++
				b.Log(err)
			}
		}
		b.Logf("%d of %d got their key: p50 %.0f ms, p99 %.0f ms", appCount-failed, appCount, percentileMillis(took, 50), percentileMillis(took, 99))
	}
}
