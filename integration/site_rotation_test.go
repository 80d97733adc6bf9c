package integration

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

var (
	rotationProjects = flag.Int("rotation.projects", 1000, "projects of the host that BenchmarkRotation rotates")
	rotationMiB      = flag.Int("rotation.mib", 1024, "their data. The first project has a quarter of it")
)

const rotationLedger = `
export async function fill(from, count) {
	const value = crypto.getRandomValues(new Uint8Array(16384));
	for (let i = from; i < from + count; i++) await kv.put('v/' + i, value);
}
export async function tick() { await kv.increment('ticks'); }
export async function state() { return [crypto.getProjectKey(), (await kv.get('v/0', 'bytes')).byteLength]; }
`

// BenchmarkRotation rotates and retires the keys of a function host under calls. It reports the time, the longest call, and the host's memory.
//
//	go test -v -timeout 1h ./integration -run '^$' -bench Rotation -benchtime 1x
func BenchmarkRotation(b *testing.B) {
	for _, place := range []string{"files", "database"} {
		b.Run(place, func(b *testing.B) {
			s := startDaemonSite(b)
			if place == "files" {
				s.store = ""
			}
			s.underPolicy("2")
			s.image = "2"
			limits := fmt.Sprintf("limits: {projects: %d, project_mib: %d}\n", *rotationProjects, *rotationMiB/2)
			s.host(b, "fn", "", limits)
			clients := s.fillProjects(b)
			want := statesOf(b, clients)
			busy := clients[:4] // the large project, and three small ones

			quiet := time.After(5 * time.Second)
			s.reportCalls(b, "before", busy, func() { <-quiet })
			began := time.Now()
			s.reportCalls(b, "during", busy, func() {
				s.aboutKeys(b, "rotate")
				for tick := time.Tick(100 * time.Millisecond); !s.daemon["fn"].said("all stores have moved"); <-tick {
					if !s.daemon["fn"].lives() {
						b.Fatal(s.daemon["fn"].tail())
					}
				}
			})
			b.ReportMetric(time.Since(began).Seconds(), "s/rotation")
			s.aboutKeys(b, "retire", "--counter", "1")
			s.daemon["fn"].stop(b)
			s.host(b, "fn", "", limits)
			for i := range clients {
				clients[i] = s.client(b, fmt.Sprint("p", i), rotationLedger)
			}
			if !slices.Equal(statesOf(b, clients), want) {
				b.Fatal("projects have other keys or data after the retirement")
			}
		})
	}
}

// fillProjects deploys the projects, and gives them their data in values of 16 KiB.
func (s *daemonSite) fillProjects(b *testing.B) []*functions.Client {
	values := *rotationMiB * 64
	clients := make([]*functions.Client, *rotationProjects)
	for i := range clients {
		clients[i] = s.deploy(b, fmt.Sprint("p", i), rotationLedger, functions.Settings{})
		count := values / 4
		if i > 0 {
			count = (values-count)/(len(clients)-1) + 1
		}
		for from := 0; from < count; from += 128 {
			if _, err := clients[i].Call(b.Context(), "fill", fmt.Appendf(nil, "[%d,%d]", from, min(128, count-from))); err != nil {
				b.Fatal(err)
			}
		}
	}
	return clients
}

func statesOf(b *testing.B, clients []*functions.Client) (states []string) {
	for _, c := range clients {
		r, err := c.Call(b.Context(), "state", []byte("[]"))
		if err != nil {
			b.Fatal(err)
		}
		states = append(states, string(r.Value))
	}
	return states
}

// aboutKeys has the approver of underPolicy sign a command of 'claviger key'.
func (s *daemonSite) aboutKeys(t testing.TB, command ...string) {
	s.claviger(slices.Concat([]string{"key"}, command, []string{"ops/functions", "--sim", "world.json", "--out", "keys.json"})...)
	text, err := os.ReadFile(filepath.Join(s.dir, "keys.json"))
	if err != nil {
		t.Fatal(err)
	}
	s.write("keys.sig", string(governtest.New(1).Sign(govern.Namespace, text)))
	s.claviger("policy", "submit", "keys.json", "keys.sig", "--sim", "world.json")
}

// said reports whether the log has a text.
func (p *process) said(text string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Contains(p.log.String(), text)
}

var residentKiB = regexp.MustCompile(`VmRSS:\s+(\d+)`)

// reportCalls lets each client write again and again while work runs. A call that fails ends the benchmark.
func (s *daemonSite) reportCalls(b *testing.B, when string, clients []*functions.Client, work func()) {
	var mu sync.Mutex
	var waits []time.Duration
	resident, ended := 0, make(chan struct{})
	var callers errgroup.Group
	for _, c := range clients {
		callers.Go(func() error {
			for {
				select {
				case <-ended:
					return nil
				case <-time.After(10 * time.Millisecond):
				}
				began := time.Now()
				if _, err := c.Call(b.Context(), "tick", []byte("[]")); err != nil {
					return err
				}
				took, now := time.Since(began), 0
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.daemon["fn"].cmd.Process.Pid)) // other systems report 0
				if found := residentKiB.FindSubmatch(status); found != nil {
					_, _ = fmt.Sscan(string(found[1]), &now)
				}
				mu.Lock()
				waits, resident = append(waits, took), max(resident, now)
				mu.Unlock()
			}
		})
	}
	work()
	close(ended)
	if err := callers.Wait(); err != nil {
		b.Fatal(err)
	}
	slices.Sort(waits)
	b.Logf("%s the rotation: %d calls, median %v, longest %v; the host has up to %d MiB", when, len(waits),
		waits[len(waits)/2].Round(time.Millisecond/10), waits[len(waits)-1].Round(time.Millisecond), resident>>10)
}
