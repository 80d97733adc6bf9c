package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/httpapi"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

// constantService is a service that answers every request for a key with the same reply, after a commit if there is one to make.
type constantService struct {
	httpapi.Service
	reply  api.KeyReply
	commit func() error
}

func (c constantService) Release(context.Context, api.Evidence, api.KeyRequest) (api.KeyReply, error) {
	if c.commit != nil {
		if err := c.commit(); err != nil {
			return api.KeyReply{}, err
		}
	}
	return c.reply, nil
}

const overNew = "release over a new channel"

// BenchmarkRelease requests keys from the leader of three nodes, over warm and new channels, in HTTP/2 and in frames. Each
// channel has one request at a time. Three baselines alternate with it: the same server with a constant response, that response
// after a Raft commit (the lower bound for a key release), and bare commits. Nodes and clients share the processors.
func BenchmarkRelease(b *testing.B) {
	s := newSite(b)
	s.startNodes("a", "b", "c")
	leader := s.awaitLeader()
	request := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	verify := s.newPeerVerifier()
	var open []*rawClient // of this scene: a node takes only so many connections from one address
	keep := func(v *rawClient) *rawClient { open = append(open, v); return v }
	framed := func(address string) *rawClient { return keep(s.newFramesClient(address, verify)) }
	visitor := func(address string) *rawClient { return keep(s.newHTTP2Client(address, verify)) }
	reply, err := visitor(leader.APIAddr()).requestKey(b.Context(), request)
	if err != nil {
		b.Fatal(err)
	}
	steady := s.serveConstant(leader, constantService{reply: reply})
	scenes := []struct {
		name string
		make func(int) func() error // what caller i does again and again
	}{
		{"commit", func(int) func() error { return s.dummyCommitter(leader) }},
		{"constant", func(int) func() error { return visitor(steady).keyRequester(b.Context(), request) }},
		{"constant in frames", func(int) func() error { return framed(steady).keyRequester(b.Context(), request) }},
		{"commit and constant", func() func(int) func() error {
			address := s.serveConstant(leader, constantService{reply: reply, commit: s.dummyCommitter(leader)})
			return func(int) func() error { return visitor(address).keyRequester(b.Context(), request) }
		}()},
		{"release", func(int) func() error { return visitor(leader.APIAddr()).keyRequester(b.Context(), request) }},
		{"release in frames", func(int) func() error { return framed(leader.APIAddr()).keyRequester(b.Context(), request) }},
		{overNew, func(int) func() error {
			return func() error {
				v := s.newHTTP2Client(leader.APIAddr(), verify)
				defer v.http.CloseIdleConnections()
				_, err := v.requestKey(b.Context(), request)
				return err
			}
		}},
	}
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			all := rounds{}
			for b.Loop() {
				rates, p50 := map[string]float64{}, map[string]float64{}
				for _, scene := range scenes {
					calls := make([]func() error, callers)
					if scene.name == overNew {
						calls = calls[:min(callers, 240)] // a node lets 256 handshakes of one address wait
					}
					for i := range calls {
						calls[i] = scene.make(i)
					}
					took, rate, used := measureCalls(b, calls, 2*time.Second)
					for _, v := range open {
						v.http.CloseIdleConnections()
					}
					open = nil
					rates[scene.name], p50[scene.name] = rate, percentileMillis(took, 50)
					b.Logf("%-26s %7.0f/s, p50 %7.2f ms, p99 %7.2f ms, %4.0f µs of processor time each", scene.name, rate, p50[scene.name], percentileMillis(took, 99),
						float64(used.Microseconds())/float64(len(took)))
				}
				all.addFigure("of-constant", rates["release"]/rates["constant"])
				all.addFigure("of-constant-in-frames", rates["release in frames"]/rates["constant in frames"])
				all.addFigure("in-frames-of-constant", rates["release in frames"]/rates["constant"])
				all.addFigure("of-constant-at-most", rates["commit and constant"]/rates["constant"])
				all.addFigure("ms-beyond-commit", p50["release in frames"]-p50["commit"])
			}
			all.reportMedians(b)
		})
	}
}

// rounds has the figure of each round of a benchmark, by unit.
type rounds map[string][]float64

func (r rounds) addFigure(unit string, figure float64) { r[unit] = append(r[unit], figure) }

// reportMedians gives the median of each unit as a metric, and logs its range.
func (r rounds) reportMedians(b *testing.B) {
	for _, unit := range slices.Sorted(maps.Keys(r)) {
		all := slices.Sorted(slices.Values(r[unit]))
		b.ReportMetric(all[len(all)/2], unit)
		b.Logf("%s: median %.2f, from %.2f to %.2f", unit, all[len(all)/2], all[0], all[len(all)-1])
	}
	b.ReportMetric(0, "ns/op")
}

// measureCalls runs each call once to warm up, and then repeats all of them concurrently for d. It returns the latencies, the calls per
// second, and this process's processor time.
func measureCalls(b *testing.B, calls []func() error, d time.Duration) (took []time.Duration, rate float64, used time.Duration) {
	var mu sync.Mutex
	var warm, done sync.WaitGroup
	begin := make(chan time.Time)
	for _, call := range calls {
		warm.Add(1)
		done.Go(func() {
			err := call()
			warm.Done()
			end := (<-begin).Add(d)
			var own []time.Duration
			for start := time.Now(); err == nil && start.Before(end); start = time.Now() {
				err = call()
				own = append(own, time.Since(start))
			}
			mu.Lock()
			defer mu.Unlock()
			took = append(took, own...)
			if err != nil {
				b.Error(err)
			}
		})
	}
	warm.Wait()
	start, before := time.Now(), processorTime()
	for range calls {
		begin <- start
	}
	done.Wait()
	return took, float64(len(took)) / time.Since(start).Seconds(), processorTime() - before
}

// processorTime is what this process has used.
func processorTime() time.Duration {
	var used syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &used) != nil {
		return 0
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// percentileMillis is in milliseconds.
func percentileMillis(took []time.Duration, p int) float64 {
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return float64(took[len(took)*p/100].Microseconds()) / 1000
}

// dummyCommitter returns a function that commits a dummy key release.
func (s *site) dummyCommitter(n *runningNode) func() error {
	view := n.replica.view()
	kind := state.CollateralKey{TEE: "sgx", FMSPC: [6]byte(s.launchEnclave("machine-app", appImage).Machine().Platform().FMSPC()), CA: "platform"}
	known, _ := n.gate.judge.Machine().Collateral(kind)
	submit := forwardingStore{n.replica.store.Load(), n.survivorServer.fence, n.disk}.Submit
	return func() error {
		_, err := state.Commit[state.Released](s.t.Context(), submit, &state.Release{Epoch: view.Epoch, Generation: view.Generation,
			NodePolicy: view.NodePolicy, CollateralKey: kind, CollateralVersion: known.Version, Leaf: [32]byte{1}})
		return err
	}
}

// serveConstant serves the API as a node does, channels and their evidence included, without a service behind it.
func (s *site) serveConstant(n *runningNode, service constantService) string {
	s.t.Helper()
	silent := slog.New(slog.DiscardHandler)
	handler, err := httpapi.New(httpapi.Config{Service: service, Logger: silent})
	if err != nil {
		s.t.Fatal(err)
	}
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	member := n.replica.member.Load()
	server := httpapi.InFrames(httpapi.Server(handler, silent), protocolFrames)
	go server.Serve(ratls.NewListener(inner, &ratls.Config{Protocols: []string{protocolApp, protocolFrames}, ClusterID: member.clusterID, Epoch: member.Epoch,
		Attest: n.prover.proveForRoots, Verify: s.newPeerVerifier(), PeerOptional: true}))
	s.t.Cleanup(func() { server.Close() })
	return inner.Addr().String()
}

// verifier verifies the peer of a channel, with the same caches as a node.
type verifier func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error)

func (s *site) newPeerVerifier() verifier {
	known, err := attest.NewVerifier(attest.Config{Root: s.world.Root()})
	if err != nil {
		s.t.Fatal(err)
	}
	return func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
		q, err := attest.Parse(ev.Quote)
		if err != nil {
			return nil, err
		}
		c, err := attest.ParseCollateral(ev.Collateral)
		if err != nil {
			return nil, err
		}
		return known.Verify(q, c, s.now())
	}
}

// rawClient is a minimal client that verifies no receipts, so that the server gets most of the processor time.
type rawClient struct {
	http *http.Client
	url  string
}

func (s *site) newHTTP2Client(address string, verify verifier) *rawClient {
	return &rawClient{&http.Client{Transport: s.appDialer(protocolApp, verify).HTTP2Transport()}, "https://" + address + "/v1/keys"}
}

// newFramesClient returns a rawClient that sends its requests in frames.
func (s *site) newFramesClient(address string, verify verifier) *rawClient {
	return framesClientWith(address, s.appDialer(protocolFrames, verify))
}

func framesClientWith(address string, dial ratls.DialFunc) *rawClient {
	return &rawClient{&http.Client{Transport: dial.FramesTransport(nil)}, "https://" + address + "/v1/keys"}
}

// appDialer opens channels for an app of its own.
func (s *site) appDialer(protocol string, verify verifier) ratls.DialFunc {
	return s.dialerOf(appImage, protocol, verify)
}

func (s *site) dialerOf(app sim.Image, protocol string, verify verifier) ratls.DialFunc {
	return dialFunc(&ratls.Dialer{Config: &ratls.Config{Protocols: []string{protocol}, ClusterID: s.pins.ClusterID, Verify: verify,
		Attest: s.attesterFor(s.launchEnclave("machine-app", app))}})
}

func dialFunc(d *ratls.Dialer) ratls.DialFunc {
	return func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
		c, err := d.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return c.(*ratls.Conn), nil
	}
}

func (v *rawClient) requestKey(ctx context.Context, req api.KeyRequest) (reply api.KeyReply, err error) {
	body, err := v.postRequest(ctx, req)
	if err == nil {
		err = json.Unmarshal(body, &reply)
	}
	return reply, err
}

func (v *rawClient) keyRequester(ctx context.Context, req api.KeyRequest) func() error {
	return func() error {
		_, err := v.postRequest(ctx, req)
		return err
	}
}

func (v *rawClient) postRequest(ctx context.Context, req api.KeyRequest) ([]byte, error) {
	raw, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, v.url, bytes.NewReader(raw))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/json")
	response, err := v.http.Do(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d: %s", response.StatusCode, body)
	}
	return body, err
}

var policiesInBench = flag.Int("policies", 1000, "how many policies BenchmarkPolicies makes")

// BenchmarkPolicies asks three nodes for keys by a constraint, before there are any policies and with many, and then by policies, a different
// one each time.
func BenchmarkPolicies(b *testing.B) {
	s := newSite(b)
	s.startNodes("a", "b", "c")
	leader, verify := s.awaitLeader(), s.newPeerVerifier()
	inline := api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}
	var ids []api.ID
	round := func(name string, request func() api.KeyRequest) {
		for _, callers := range []int{1, 16, 256} {
			calls := make([]func() error, callers)
			for i := range calls {
				v := s.newHTTP2Client(leader.APIAddr(), verify)
				calls[i] = func() error { return v.keyRequester(b.Context(), request())() }
			}
			took, rate, _ := measureCalls(b, calls, 2*time.Second)
			b.Logf("%6d policies, %-13s %3d callers: %6.0f/s, p50 %7.2f ms, p99 %7.2f ms", len(ids), name, callers, rate, percentileMillis(took, 50), percentileMillis(took, 99))
		}
	}
	for b.Loop() {
		if ids != nil {
			continue
		}
		round("by constraint", func() api.KeyRequest { return inline })
		start := time.Now()
		ids = s.createPolicies(leader, *policiesInBench)
		b.Logf("%d policies made in %s", len(ids), time.Since(start).Round(time.Millisecond))
		round("by constraint", func() api.KeyRequest { return inline })
		round("by policy", func() api.KeyRequest {
			req := inline
			req.Constraint = policy.Governed(ids[rand.IntN(len(ids))]).String()
			return req
		})
	}
	b.ReportMetric(0, "ns/op")
}

// createPolicies creates policies of one team that allow the test app.
func (s *site) createPolicies(n *runningNode, count int) []api.ID {
	s.t.Helper()
	alice, view := governtest.New(1), n.replica.view()
	submit := forwardingStore{n.replica.store.Load(), n.survivorServer.fence, n.disk}.Submit
	raw, err := api.NewAdmin(view.ClusterID, view.Epoch, view.Sequence+1, &api.Team{Name: "acme", Keys: [][]byte{alice.Wire()}, Policies: uint64(count)})
	if err == nil {
		_, err = state.Commit[state.Operated](s.t.Context(), submit, &state.Operate{Statement: raw, Approvals: api.Approve(raw, s.operator)})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	ids := make([]api.ID, count)
	next := make(chan int)
	var creators sync.WaitGroup
	for range 64 {
		creators.Go(func() {
			for i := range next {
				text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: view.ClusterID, Document: &govern.Document{
					Policy: fmt.Sprintf("acme/app-%d", i), Allow: []govern.Alternative{allowImage(appImage)},
					Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}},
				}}).Marshal()
				if err == nil {
					_, err = state.Commit[state.Governed](s.t.Context(), submit, &state.Govern{Time: s.now().Unix(), Statement: text, Signatures: governtest.Signatures(text, alice)})
				}
				if err != nil && !errors.Is(err, s.t.Context().Err()) {
					s.t.Errorf("create policy: %v", err)
				}
				ids[i] = govern.Hash(text)
			}
		})
	}
	for i := range count {
		next <- i
	}
	close(next)
	creators.Wait()
	return ids
}

// allowImage returns a policy entry that allows exactly one image.
func allowImage(image sim.Image) govern.Alternative {
	c, err := policy.ParseConstraint(image.Constraint())
	if err != nil {
		panic(err)
	}
	a, err := govern.AlternativeOf(c)
	if err != nil {
		panic(err)
	}
	return a
}

// BenchmarkRegisters swaps rollback registers in a cluster of three nodes, with one register for each caller. The callers either share one
// enclave's client, or have one each. Bare Raft commits alternate with them as a baseline. The clients verify every receipt, and share the
// processors with the nodes.
func BenchmarkRegisters(b *testing.B) {
	s := newSite(b)
	s.startNodes("a", "b", "c")
	leader, round := s.awaitLeader(), 0
	swaps := func(c *client.Client, i int) func() error {
		r, version := s.appRegister(c, fmt.Sprintf("db-%d-%d", round, i)), uint64(0)
		return func() error {
			version++
			return r.Swap(b.Context(), version, [32]byte{1})
		}
	}
	one := s.newAppClient(leader.APIAddr())
	scenes := []struct {
		name string
		make func(int) func() error
	}{
		{"commit", func(int) func() error { return s.dummyCommitter(leader) }},
		{"swap, one enclave", func(i int) func() error { return swaps(one, i) }},
		{"swap, many enclaves", func(i int) func() error { return swaps(s.newAppClient(leader.APIAddr()), i) }},
	}
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			all := rounds{}
			for b.Loop() {
				rates := map[string]float64{}
				for _, scene := range scenes {
					round++
					calls := make([]func() error, callers)
					for i := range calls {
						calls[i] = scene.make(i)
					}
					took, rate, _ := measureCalls(b, calls, time.Second)
					rates[scene.name] = rate
					b.Logf("%-20s %7.0f/s, p50 %7.2f ms, p99 %7.2f ms", scene.name, rate, percentileMillis(took, 50), percentileMillis(took, 99))
				}
				all.addFigure("commits/swap", rates["commit"]/rates["swap, one enclave"])
				all.addFigure("commits/swap-of-many", rates["commit"]/rates["swap, many enclaves"])
			}
			all.reportMedians(b)
		})
	}
}
