package hosts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/policy"
)

// This file tests several instances of one app on a shared database. Clients send numbered mail messages (app.Letter). The app appends each
// number to a list for that sender and topic, and responds with the previous number. The lists reveal messages that were lost, duplicated
// or reordered.

// The app's name and its topics.
const (
	ledgerApp      = "ledger"
	topicImmediate = "at-once"  // handled within the request
	topicStreamed  = "streamed" // handled as a stream
	topicQueued    = "later"    // queued, and handled by a worker of any instance
	topicList      = "list"     // returns the sender's list for the topic in the body
)

// runAppHost is the main function of a child process that runs one instance of the app. It prints its URL, and serves until it is killed.
func runAppHost(ctx context.Context, o *hostConfig) error {
	cluster, err := os.ReadFile(o.Cluster)
	if err != nil {
		return err
	}
	settings := map[string]string{
		"CLAVIGER_SIM": o.World, "CLAVIGER_MACHINE": o.Machine, "CLAVIGER_STORE": o.Database, "CLAVIGER_LISTEN": "127.0.0.1:0",
		"CLAVIGER_DATA": filepath.Join(filepath.Dir(o.World), o.Machine),
	}
	enter := func(tx *app.Tx, l *app.Letter, number []byte) ([]byte, error) {
		key := slices.Concat([]byte(l.Topic+"/"), l.Sender.Bytes())
		list, _, err := tx.Get(key)
		if err != nil {
			return nil, err
		}
		before := "0"
		if all := strings.Fields(string(list)); len(all) > 0 {
			before = all[len(all)-1]
		}
		return []byte(before), tx.Put(key, fmt.Appendf(list, "%s ", number))
	}
	answer := func(tx *app.Tx, l *app.Letter) error {
		before, err := enter(tx, l, l.Body)
		return errors.Join(err, tx.Answer(l, before))
	}
	work := func(ctx context.Context, a *app.App) {
		for {
			l, err := a.Box.Next(ctx)
			if err != nil {
				return
			}
			if err := l.Acknowledge(ctx, func(tx *app.Tx) error { return answer(tx, l) }); err != nil {
				l.GiveBack()
			}
		}
	}
	return app.Run(ctx, app.Config{
		Name: ledgerApp, Cluster: cluster, Getenv: func(name string) string { return settings[name] }, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Topics: map[string]app.Topic{
			topicImmediate: {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error { return answer(tx, l) }},
			topicStreamed: {Stream: func(_ context.Context, l *app.Letter, in io.Reader) (o mailbox.Outcome, err error) {
				var before bytes.Buffer
				body, err := io.ReadAll(in)
				o.Answer = &before
				o.Commit = func(tx *app.Tx) error {
					last, err := enter(tx, l, bytes.TrimSpace(body))
					before.Reset()
					before.Write(last)
					return err
				}
				return o, err
			}},
			topicQueued: {},
			topicList: {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
				list, _, err := tx.Get(slices.Concat(l.Body, []byte("/"), l.Sender.Bytes()))
				return errors.Join(err, tx.Answer(l, list))
			}},
		},
		Start: func(ctx context.Context, a *app.App) error {
			for range 2 {
				go work(ctx, a)
			}
			_, err := fmt.Println(a.URL)
			return err
		},
	})
}

// anyInstance sends each request to a random instance. Unlike balancer, it does not retry a streamed request, whose body cannot be
// replayed.
type anyInstance struct{ *balancer }

func (b anyInstance) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil && r.GetBody == nil {
		return b.sendOnce(r)
	}
	return b.balancer.RoundTrip(r)
}

// mailSender is a client that sends numbered messages, and records their outcomes.
type mailSender struct {
	*client.Client
	answers     *atomic.Int64        // counts the responses to all senders
	messages    map[string][]outcome // by topic
	errorCounts map[string]int       // by kind of error
	longest     map[string]time.Duration
	disorder,
	wrongCounts int
}

// sendNumber sends a number, and returns the previous number according to the app.
func (c *mailSender) sendNumber(ctx context.Context, topic string, n int) (before int, err error) {
	var answer []byte
	body := []byte(strconv.Itoa(n))
	if topic == topicStreamed {
		var in io.ReadCloser
		if in, err = c.Stream(ctx, topic, bytes.NewReader(append(bytes.Repeat([]byte(" "), 100_000), body...))); err == nil {
			answer, err = io.ReadAll(in)
			in.Close()
		}
	} else {
		answer, err = c.Call(ctx, topic, body)
	}
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(answer))
}

// keepSending sends messages until ctx ends. If one gets no response, it queries whether the app has accepted it.
func (c *mailSender) keepSending(ctx context.Context, t *testing.T) {
	last := map[string]int{}
	for n := 1; ctx.Err() == nil; n++ {
		topic := []string{topicImmediate, topicStreamed, topicQueued}[n%3]
		begin := time.Now()
		before, err := c.sendNumber(t.Context(), topic, n)
		o := outcome{number: n, done: err == nil}
		if err != nil {
			c.errorCounts[errorKind(err)]++
			taken, err := c.wasAccepted(t.Context(), topic)
			if err != nil {
				t.Errorf("VIOLATION: the app cannot tell whether it accepted message %d: %v", n, err)
				c.disorder++
				return
			}
			o.done, o.never = taken, !taken
		} else if before < last[topic] || before >= n {
			t.Errorf("VIOLATION: message %d was processed after %d, but the last acknowledged one was %d", n, before, last[topic])
			c.disorder++
		}
		c.longest[topic] = max(c.longest[topic], time.Since(begin).Round(time.Millisecond))
		if err == nil {
			c.answers.Add(1)
		}
		if o.done {
			last[topic] = n
		}
		c.messages[topic] = append(c.messages[topic], o)
	}
}

// wasAccepted reports whether the app has accepted the last message on a topic. It retries after transient errors.
func (c *mailSender) wasAccepted(ctx context.Context, topic string) (bool, error) {
	for {
		taken, err := c.Taken(ctx, topic)
		_, refused := errors.AsType[*client.Refused](err)
		permanent := refused || errors.Is(err, client.ErrRolledBack) || errors.Is(err, client.ErrStale)
		if err == nil || permanent || ctx.Err() != nil {
			return taken, err
		}
	}
}

// checkOutcomes compares the app's lists with the outcomes that the client saw. It waits up to a minute for workers to process queued messages.
func (c *mailSender) checkOutcomes(t *testing.T) {
	for topic, messages := range c.messages {
		times := c.countProcessed(t, topic)
		for late := time.Now().Add(time.Minute); time.Now().Before(late) && slices.ContainsFunc(messages, func(o outcome) bool { return o.done && times[o.number] == 0 }); {
			time.Sleep(100 * time.Millisecond)
			times = c.countProcessed(t, topic)
		}
		for _, o := range messages {
			if n := times[o.number]; o.isContradictedBy(n) {
				t.Errorf("VIOLATION: a message on %s with the outcome %+v was processed %d times", topic, o, n)
				c.wrongCounts++
			}
		}
	}
}

// countProcessed returns how often the app has processed each number, and checks that it did so in order.
func (c *mailSender) countProcessed(t *testing.T, topic string) map[int]int {
	var list []byte
	err := errors.New("not asked")
	for try := 0; err != nil && try < 20; try++ {
		list, err = c.Call(t.Context(), topicList, []byte(topic))
	}
	if err != nil {
		t.Fatal(err)
	}
	times, last := map[int]int{}, 0
	for _, text := range strings.Fields(string(list)) {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		times[n]++
		if n < last {
			t.Errorf("VIOLATION: message %d was processed after %d, want ascending order", n, last)
			c.disorder++
		}
		last = n
	}
	return times
}

// errorKind returns a short label by which errors are counted.
func errorKind(err error) string {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		return p.Code
	}
	if e, ok := errors.AsType[*net.OpError](err); ok {
		return e.Op
	}
	return fmt.Sprintf("%.80s", err)
}

// TestAppHostsAreKilled sends messages to an app through a load balancer, while instances are killed and restarted and the database fails
// over. An acknowledged message must be processed exactly once, and any other at most once. One client's messages on a topic must be
// processed in order. The test covers immediate, streamed and queued handling.
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -run TestAppHostsAreKilled -args -hosts=4 -hosts.time=1m
func TestAppHostsAreKilled(t *testing.T) {
	testtier.Long(t)
	site := startFunctionSite(t, 0, true)
	o := site.config
	o.Functions, o.App = false, true
	ctx, end := context.WithCancel(t.Context())
	var running, writing sync.WaitGroup
	t.Cleanup(func() { end(); running.Wait() })
	// One instance is never killed. Detecting a dead instance takes about 10 seconds, and the others may not live that long.
	running.Go(func() { site.keepAlive(ctx, t, o, "steady", false) })
	for i := range *hosts {
		running.Go(func() { site.keepAlive(ctx, t, o, fmt.Sprintf("host-%d", i), true) })
	}
	for site.countHosts() < min(2, *hosts) {
		time.Sleep(10 * time.Millisecond)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: site.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	constraint, err := policy.ParseConstraint(sim.App(ledgerApp).Constraint())
	if err != nil {
		t.Fatal(err)
	}
	web := &http.Client{Transport: anyInstance{site.balancer}}
	senders := make([]*mailSender, 2**hosts)
	during, stopSending := context.WithCancel(t.Context())
	defer writing.Wait()
	defer stopSending()
	var answers atomic.Int64
	for i := range senders {
		c, err := client.New(client.Config{Host: &client.HTTP{URL: "http://site/enclave", Client: web}, Verifier: verifier, Constraint: constraint})
		if err != nil {
			t.Fatal(err)
		}
		senders[i] = &mailSender{Client: c, answers: &answers, messages: map[string][]outcome{}, errorCounts: map[string]int{}, longest: map[string]time.Duration{}}
		writing.Go(func() { senders[i].keepSending(during, t) })
	}
	time.Sleep(*hostsTime / 2)
	failovers := site.database.failOver(newProgressWaiter(t, func() int { return int(answers.Load()) }, len(senders)))
	time.Sleep(*hostsTime / 2)
	for late := time.Now().Add(5 * *hostsTime); site.kills.Load() < int64(*hosts) && time.Now().Before(late); { // a busy machine starts them slowly
		time.Sleep(100 * time.Millisecond)
	}
	stopSending()
	writing.Wait()

	messages := map[string]int{}
	failures := map[string]int{}
	longest := map[string]time.Duration{}
	var disorder, wrongCounts int
	for _, c := range senders {
		c.checkOutcomes(t)
		for topic, list := range c.messages {
			messages[topic] += len(list)
			longest[topic] = max(longest[topic], c.longest[topic])
		}
		for what, n := range c.errorCounts {
			failures[what] += n
		}
		disorder, wrongCounts = disorder+c.disorder, wrongCounts+c.wrongCounts
	}
	t.Logf("%d instances, killed %d times, %s: messages %v, failures %v, the longest waits %v; violations of order: %d, of at-most-once: %d",
		*hosts+1, site.kills.Load(), failovers, messages, failures, longest, disorder, wrongCounts)
	if messages[topicImmediate] < 10 || messages[topicStreamed] < 10 || messages[topicQueued] < 10 || site.kills.Load() == 0 {
		t.Error("too little activity: want at least 10 messages on each topic, and one killed instance")
	}
}
