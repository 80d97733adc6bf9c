package hosts

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// With this flag Patroni manages the database of the tests that kill hosts, with the settings that operators get:
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -timeout 30m -run 'Test(Function|App)HostsAreKilled' -args -hosts=16 -hosts.time=1m -hosts.patroni=kill,freeze,switchover
var hostsPatroni = flag.String("hosts.patroni", "", "run the database under Patroni, and do this to its primary, one after the other: kill,freeze,switchover")

// failoverDatabase is a replicated PostgreSQL database whose primary the test can replace.
type failoverDatabase struct {
	url string
	// failOver replaces the primary, and returns a description for the log. After each promotion it calls served, which must wait until clients get
	// responses again.
	failOver func(served func()) string
}

// startFailoverDatabase starts a primary with a standby that the test promotes, or the cluster that -hosts.patroni asks for.
func startFailoverDatabase(t testing.TB) failoverDatabase {
	t.Helper()
	if *hostsPatroni != "" {
		return startPatroni(t, strings.Split(*hostsPatroni, ","))
	}
	primary := postgrestest.Start(t, "max_connections=500")
	standby := primary.Follow(t)
	return failoverDatabase{postgrestest.Both(primary, standby) + "&pool_max_conns=4", func(served func()) string {
		primary.Crash(t)
		standby.Exec(t, "select pg_promote()")
		served()
		return "one failover"
	}}
}

// patroniFaults are the ways to make Patroni replace the primary. Each returns a function that brings the old primary back.
var patroniFaults = map[string]func(testing.TB, *postgrestest.Patroni, *postgrestest.Member) (bringBack func()){
	"kill": func(t testing.TB, _ *postgrestest.Patroni, primary *postgrestest.Member) func() {
		primary.Kill(t)
		return func() { primary.Boot(t) }
	},
	"freeze": func(_ testing.TB, _ *postgrestest.Patroni, primary *postgrestest.Member) func() {
		return primary.Freeze()
	},
	"switchover": func(t testing.TB, p *postgrestest.Patroni, _ *postgrestest.Member) func() {
		p.Switchover(t)
		return func() {}
	},
}

// patroniOptions are those of the URL in deploy/patroni/README.md, without TLS.
const patroniOptions = "&connect_timeout=2&pool_max_conns=8"

func startPatroni(t testing.TB, faults []string) failoverDatabase {
	t.Helper()
	for _, name := range faults {
		if patroniFaults[name] == nil {
			t.Fatalf("-hosts.patroni: %q is none of kill, freeze, switchover", name)
		}
	}
	p := postgrestest.StartPatroni(t, texttest.ReadFile(t, harness.Checkout("deploy", "patroni", "settings.yaml")), func() string { return harness.Address(t) })
	return failoverDatabase{p.URL() + patroniOptions, func(served func()) string {
		for _, name := range faults {
			old, begin := p.Whole(t), time.Now()
			since := func() time.Duration { return time.Since(begin).Round(100 * time.Millisecond) }
			bringBack := patroniFaults[name](t, p, old)
			next := p.Primary(t)
			if next == old {
				t.Fatalf("%s: %s is still the primary", name, old.Name)
			}
			promoted := since()
			served()
			answered := since()
			bringBack()
			p.Whole(t)
			t.Logf("Patroni, %s of %s: %s is the primary after %v, clients get answers after %v, %s is a standby after %v", name, old.Name, next.Name, promoted, answered, old.Name, since())
			served()
		}
		return fmt.Sprintf("Patroni with %s", strings.Join(faults, ", "))
	}}
}

// newProgressWaiter returns a function that waits until clients are served again. It waits for more new responses than there are clients, because each
// client may have had one request in flight.
func newProgressWaiter(t *testing.T, answers func() int, clients int) func() {
	return func() {
		t.Helper()
		was := answers()
		retryUntilSuccess(t, func() error {
			if got := answers() - was; got <= clients {
				return fmt.Errorf("%d clients have got %d answers since the database changed", clients, got)
			}
			return nil
		})
	}
}
