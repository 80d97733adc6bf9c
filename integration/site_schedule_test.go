package integration

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/atlength"
)

// TestSiteScheduleOfAKilledHost kills a function host while it runs a schedule. Another one runs it again, and what it stores happens once.
func TestSiteScheduleOfAKilledHost(t *testing.T) {
	atlength.Only(t)
	const hosts = 3
	began, answer := make(chan int, 16), make(chan struct{})
	s := startDaemonSite(t)
	// The hosts' clock says that the next minute is near.
	ahead := 50 - time.Now().Second()
	if err := os.WriteFile(filepath.Join(s.dir, "clock"), fmt.Append(nil, ahead), 0o600); err != nil {
		t.Fatal(err)
	}
	// Each host lets functions call a server of its own, so a request says which one runs the function.
	var services []string
	for i := range hosts {
		service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			began <- i
			select {
			case <-answer:
			case <-r.Context().Done():
			}
		}))
		defer service.Close()
		services = append(services, service.URL)
		s.host(t, fmt.Sprintf("fn-%d", i), "", fmt.Sprintf("fetch: {private: [%q]}\n", service.URL))
	}
	code := callsLedger + fmt.Sprintf(`
export async function look() {
	for (const url of ['%s']) {
		try { await fetch(url); } catch { continue; }
		await kv.increment('ticks');
		return;
	}
	throw new Error('no server answers');
}`, strings.Join(services, "', '"))
	next := time.Now().Add(time.Duration(ahead)*time.Second + 10*time.Second).UTC()
	c := s.deploy(t, "report", code, functions.Settings{Fetch: services, Schedules: []functions.Schedule{{Cron: fmt.Sprintf("%d * * * *", next.Minute()), Function: "look"}}})
	first := <-began
	t.Logf("host %d runs it and is killed", first)
	s.set(fmt.Sprintf("fn-%d", first), "")
	s.daemon[fmt.Sprintf("fn-%d", first)].kill()
	begin := time.Now()
	second := <-began
	t.Logf("host %d runs it again after %v", second, time.Since(begin).Round(time.Second))
	close(answer)
	ticks := func() string {
		r, err := c.Call(t.Context(), "ticks", []byte("[]"))
		if err != nil {
			return err.Error()
		}
		return string(r.Value)
	}
	s.await(t, "the schedule has run", func() bool { return ticks() == "1" })
	s.host(t, fmt.Sprintf("fn-%d", first), "", "")
	if got := ticks(); got != "1" || len(began) > 0 || first == second {
		t.Errorf("it has run %s times, by hosts %d, %d and %d others", got, first, second, len(began))
	}
}
