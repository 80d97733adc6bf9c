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

// counters are the numbers of requests that a daemon has served and refused since it started.
type counters struct {
	served, refused uint64
	epoch           uint64 // set only if the source is the transparency log
}

// reading is the response of one source of counters.
type reading struct {
	source string
	counters
	err error
}

// readings are the responses of all sources at one moment.
type readings struct {
	nodes, hosts []reading
	log          []reading // the size of the transparency log, used if no node's admin address is known
}

// readCounters asks all sources at the same time.
func (r *consoleReader) readCounters(ctx context.Context) (all readings) {
	var asked sync.WaitGroup
	asked.Go(func() { all.hosts = r.hosts.readCounters(ctx, hostMetrics) })
	all.nodes = r.nodes.readCounters(ctx, nodeMetrics)
	if len(all.nodes) == 0 {
		log := reading{source: "log"}
		log.err = r.Cluster.WithAnyMember(ctx, func(_ context.Context, v *connect.View) error {
			log.served = v.Now.LogSize
			log.epoch = v.Now.Epoch
			return nil
		})
		all.log = []reading{log}
	}
	asked.Wait()
	return all
}

func (h *adminClient) readCounters(ctx context.Context, kind metricKind) []reading {
	return askEach(h.currentAddresses(), func(at string) reading {
		code, raw, err := h.get(ctx, at+"/metrics")
		if err != nil {
			return reading{source: at, err: err}
		}
		if code != http.StatusOK {
			return reading{source: at, err: fmt.Errorf("HTTP status %d", code)}
		}
		c, err := kind.parse(string(raw))
		return reading{source: at, counters: c, err: err}
	})
}

// metricKind selects the metrics from which one kind of daemon's counters are summed. These metrics exist in every
// software release of the daemon.
type metricKind struct {
	// prefix identifies the kind of daemon. A metric with this prefix exists even before the first request.
	prefix string
	// classify reports whether a time series counts served or refused requests. Most count neither.
	classify func(name, labels string) (served, refused bool)
}

var (
	nodeMetrics = metricKind{prefix: "claviger_node_", classify: classifyNodeMetric}
	hostMetrics = metricKind{prefix: "claviger_fn_", classify: classifyHostMetric}
)

// classifyNodeMetric counts the same requests that a node lists at /recent.
func classifyNodeMetric(name, labels string) (served, refused bool) {
	if name != "claviger_kds_requests_total" {
		return false, false
	}
	hasLabel := func(label string, values ...string) bool {
		return slices.ContainsFunc(values, func(v string) bool { return strings.Contains(labels, label+`="`+v+`"`) })
	}
	succeeded := hasLabel("code", "ok")
	switch {
	case hasLabel("operation", "release", "read_secret", "certificate"): // each request is either served or refused
		return succeeded, !succeeded
	case hasLabel("operation", "verify"): // the handshake; only a failure counts, as a refusal
		return false, !succeeded
	case hasLabel("operation", "hold", "list_secrets", "registers"): // only refusals because of the policy or the evidence count
		return false, hasLabel("code", string(api.CodePolicyDenied), string(api.CodeEvidenceRefused))
	}
	return false, false
}

// classifyHostMetric counts answered calls as served. Calls with any other outcome, and calls that found the host busy, count
// as refused.
func classifyHostMetric(name, labels string) (served, refused bool) {
	if name != "claviger_fn_calls_total" {
		return false, name == "claviger_fn_busy_total"
	}
	served = strings.Contains(labels, `outcome="`+outcomeAnswered+`"`)
	return served, !served
}

// maxCount limits the counters of one daemon, so that their sums are exact as JavaScript numbers.
const maxCount = 1 << 45

var errOtherMetrics = errors.New("the metrics are not those of this kind of daemon; is this the address in listen.admin?")

// parse sums the counters in Prometheus' text format. The metrics of another program give an error, not a count of zero.
func (k metricKind) parse(text string) (c counters, err error) {
	known := false // a metric with the prefix has been seen
	for line := range strings.Lines(text) {
		known = known || strings.HasPrefix(line, k.prefix)
		series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		name, labels, _ := strings.Cut(series, "{")
		served, refused := k.classify(name, labels)
		if !served && !refused {
			continue
		}
		n, err := strconv.ParseFloat(value, 64)
		inRange := n >= 0 && n+float64(c.served+c.refused) <= maxCount // false for NaN
		if err != nil || !inRange {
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
