package functions

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/site"
)

// byCommitRank returns the hosts in the order in which they are tried as the committer, which commits for all hosts. Released
// hosts use the same hash.
func (s *testSite) byCommitRank() []*testHost {
	time.Sleep(site.Pulse + time.Second) // until they know each other
	rank := func(w *testHost) []byte {
		hash := sha256.Sum256(slices.Concat(w.host.pool.Site().Self(), []byte("commits")))
		return hash[:]
	}
	return slices.SortedFunc(slices.Values(s.hosts), func(a, b *testHost) int { return bytes.Compare(rank(b), rank(a)) })
}

// evenlyOwnedProjects returns names of projects of which each host owns the same number. Owners depend on random process ids,
// and a host that owns many busy projects queues their commits, because it forwards only a few messages at a time.
func (s *testSite) evenlyOwnedProjects(count int) (names []string) {
	time.Sleep(site.Pulse + time.Second) // until the hosts know each other
	for i := 0; len(names) < count; i++ {
		name := fmt.Sprint("p", i)
		if s.ownerIndex(name) == len(names)%len(s.hosts) {
			names = append(names, name)
		}
	}
	return names
}

// Writes take about as long with eight hosts as with one. Only register swaps take simulated time here.
func TestWriteLatencyDoesNotGrowWithHosts(t *testing.T) {
	const projects, rounds = 16, 10
	took := map[int]time.Duration{}
	for _, hosts := range []int{1, 8} {
		synctest.Test(t, func(t *testing.T) {
			s, registers := newCountedSite(t, hosts)
			var clients []*client.Client
			for _, name := range s.evenlyOwnedProjects(projects) {
				c := s.deployNext(name, "v1", client.Settings{})
				for range hosts { // open the project before swaps get slow: fake time cannot advance while a call waits for a mutex
					mustCall(t, c, "add", "count")
				}
				clients = append(clients, c)
			}
			registers.swapDelay.Store(int64(10 * time.Millisecond))
			start := time.Now()
			var all sync.WaitGroup
			for _, c := range clients {
				all.Go(func() {
					for range rounds {
						mustCall(t, c, "add", "count")
					}
				})
			}
			all.Wait()
			took[hosts] = time.Since(start)
			registers.swapDelay.Store(0)
			for i, c := range clients {
				if got := mustCall(t, c, "get", "count"); len(got) != hosts+rounds+2 {
					t.Errorf("project %d has the counter %s, want %d additions", i, got, hosts+rounds)
				}
			}
		})
	}
	if took[8] > took[1]*5/4 {
		t.Errorf("the same writes take %v with one host, and %v with eight, want at most a quarter more", took[1], took[8])
	}
}

// Calls succeed while the committer fails. Each host tries it once, falls back to the next host, and returns to it after it has
// recovered.
func TestCommitterFails(t *testing.T) {
	type fault func(r *http.Request, deliver func() (*http.Response, error)) (*http.Response, error)
	var recorded []byte
	for name, fails := range map[string]fault{
		"it hangs": func(r *http.Request, _ func() (*http.Response, error)) (*http.Response, error) {
			<-r.Context().Done()
			return nil, r.Context().Err()
		},
		"its answer is lost": func(_ *http.Request, deliver func() (*http.Response, error)) (*http.Response, error) {
			_, _ = deliver()
			return nil, io.ErrUnexpectedEOF
		},
		"the network repeats an earlier yes": func(*http.Request, func() (*http.Response, error)) (*http.Response, error) { // replays an earlier success response
			return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(recorded))}, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var broken atomic.Bool
				var asked atomic.Int64
				var committer atomic.Value
				s, _ := newCountedSite(t, 3, func(c *Config) {
					peers := c.Peers
					c.Peers = transport(func(r *http.Request) (*http.Response, error) {
						if r.URL.Host != committer.Load() || r.URL.Path != site.PeersPath || r.ContentLength < 1000 { // other peer messages are shorter than commits
							return peers.RoundTrip(r)
						}
						asked.Add(1)
						if broken.Load() {
							return fails(r, func() (*http.Response, error) { return peers.RoundTrip(r) })
						}
						resp, err := peers.RoundTrip(r)
						if err == nil {
							recorded, err = io.ReadAll(resp.Body)
							resp.Body = io.NopCloser(bytes.NewReader(recorded))
						}
						return resp, err
					})
				})
				s.deployNext("p", "v1", client.Settings{})
				committer.Store(strings.TrimPrefix(s.byCommitRank()[0].cfg.Address, "http://"))
				calls := 0
				// write makes two writes on each of the three hosts, and expects want requests to the committer. Only the other two hosts
				// send requests, so want is 4 if the committer works, and 2 if each gives up after one attempt.
				write := func(when string, want int64) {
					t.Helper()
					asked.Store(0)
					for _, host := range s.hosts {
						host.callAt("p", "v1", "get", "count") // refreshes the host's state, so that its first commit does not conflict
						for range 2 {
							host.callAt("p", "v1", "add", "count")
							calls++
						}
					}
					if n := asked.Load(); n != want {
						t.Errorf("%s, the committer was asked %d times, want %d", when, n, want)
					}
					for _, host := range s.hosts {
						if got := host.callAt("p", "v1", "get", "count"); len(got) != calls+2 {
							t.Errorf("%s, %d calls left the counter %s, want one x for each", when, calls, got)
						}
					}
				}
				write("at first", 4)
				broken.Store(true)
				write("while it fails", 2)
				broken.Store(false)
				time.Sleep(4 * site.Pulse)
				write("afterwards", 4)
			})
		})
	}
}

// A host that reaches no other host gives up after two timeouts, instead of trying every host as the committer.
func TestNoCommitterIsReached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		s, _ := newCountedSite(t, 12, func(c *Config) {
			peers := c.Peers
			c.Peers = transport(func(r *http.Request) (*http.Response, error) {
				if !cut.Load() {
					return peers.RoundTrip(r)
				}
				<-r.Context().Done()
				return nil, r.Context().Err()
			})
		})
		s.deployNext("p", "v1", client.Settings{})
		last := s.byCommitRank()[11]
		write := func() { last.callAt("p", "v1", "add", "count") }
		write()
		cut.Store(true)
		waited := 0
		for range 20 {
			if measureDuration(write) >= site.PeerTime {
				waited++
			}
		}
		if waited != 2 {
			t.Errorf("%d of 20 calls have waited for another host, want 2", waited)
		}
	})
}
