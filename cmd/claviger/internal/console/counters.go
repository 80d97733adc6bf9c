package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
)

// counters are what a daemon has counted since its start.
type counters struct {
	served, refused uint64
	epoch           uint64 // of the log; zero for a daemon
}

// reading is the answer of one source of counters.
type reading struct {
	source string
	counters
	err error
}

// readings are the answers of one moment.
type readings struct {
	nodes, hosts []reading
	log          []reading // in place of nodes whose admin addresses are unknown; it has no refusals
}

// readCounters asks all sources at the same time.
func (r *consoleReader) readCounters(ctx context.Context) (all readings) {
	var asked sync.WaitGroup
	asked.Go(func() { all.hosts = r.hosts.counters(ctx, hostMetrics) })
	if all.nodes = r.nodes.counters(ctx, nodeMetrics); len(all.nodes) == 0 {
		log := reading{source: "log"}
		log.err = r.Cluster.Look(ctx, func(_ context.Context, v *connect.View) error {
			log.served, log.epoch = v.Now.LogSize, v.Now.Epoch
			return nil
		})
		all.log = []reading{log}
	}
	asked.Wait()
	return all
}

func (h *hosts) counters(ctx context.Context, kind metricKind) []reading {
	return askEach(h.list(), func(at string) reading {
		code, raw, err := h.get(ctx, at+"/metrics")
		if err == nil && code != http.StatusOK {
			err = fmt.Errorf("HTTP status %d", code)
		}
		if err != nil {
			return reading{source: at, err: err}
		}
		c, err := kind.parse(string(raw))
		return reading{at, c, err}
	})
}

// metricKind says which metrics of a daemon count. Each release of the daemon has them.
type metricKind struct {
	prefix string // of a metric that is there before the first request
	sort   func(name, labels string) (served, refused bool)
}

var nodeMetrics = metricKind{"claviger_node_", func(name, labels string) (served, refused bool) {
	if name != "claviger_kds_requests_total" {
		return false, false
	}
	is := func(label string, values ...string) bool {
		return slices.ContainsFunc(values, func(v string) bool { return strings.Contains(labels, label+`="`+v+`"`) })
	}
	// These are the requests that a node lists at /recent.
	switch ok := is("code", "ok"); {
	case is("operation", "release", "read_secret", "certificate"):
		return ok, !ok
	case is("operation", "verify"): // the handshake
		return false, !ok
	}
	return false, is("operation", "hold", "list_secrets", "registers") && is("code", string(api.CodePolicyDenied), string(api.CodeEvidenceRefused))
}}

var hostMetrics = metricKind{"claviger_fn_", func(name, labels string) (served, refused bool) {
	if name != "claviger_fn_calls_total" {
		return false, name == "claviger_fn_busy_total"
	}
	served = strings.Contains(labels, `outcome="`+answered+`"`)
	return served, !served
}}

// maxCount keeps sums exact in the page's numbers.
const maxCount = 1 << 45

var errOtherMetrics = errors.New("the metrics are not those of this kind of daemon; is this the address in listen.admin?")

// parse reads Prometheus' text format. The page of another program is an error, and not a count of zero.
func (k metricKind) parse(text string) (c counters, err error) {
	known := false
	for line := range strings.Lines(text) {
		known = known || strings.HasPrefix(line, k.prefix)
		series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		name, labels, _ := strings.Cut(series, "{")
		served, refused := k.sort(name, labels)
		if !served && !refused {
			continue
		}
		n, err := strconv.ParseFloat(value, 64)
		if err != nil || !(n >= 0 && n+float64(c.served+c.refused) <= maxCount) {
			return counters{}, errOtherMetrics
		}
		if served {
			c.served += uint64(n)
		} else {
			c.refused += uint64(n)
		}
	}
	if !known {
		return counters{}, errOtherMetrics
	}
	return c, nil
}
