package functions

import (
	"bytes"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// The untrusted host cannot turn off rollback detection by advertising an older protocol revision, or none. A mark is a state token: the
// caller gets it with a reply, and sends it with later calls.
func TestDowngradeKeepsRollbackDetection(t *testing.T) {
	t.Parallel()
	for _, says := range []string{"", strconv.Itoa(wire.OldestRuntime)} {
		p := newRollbackHost(t)
		c := p.newCaller()
		c.HTTP.Transport = revisionOverride{p, says}
		old := p.snapshotDisk()
		mustCall(t, c, "put", "a", "1")
		mustCall(t, c, "put", "a", "2")
		p.restartOnDisk(old)
		p.expectRollbackDetected(c, "revision "+says)
	}
}

// revisionOverride replaces the protocol revision that a host advertises, or removes it if says is empty.
type revisionOverride struct {
	http.RoundTripper
	says string
}

func (o revisionOverride) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := o.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Header.Del("Claviger-Revision")
		if o.says != "" {
			resp.Header.Set("Claviger-Revision", o.says)
		}
	}
	return resp, err
}

// A client that imports another's exported state detects the same rollbacks. Invalid states are rejected.
func TestSavedStates(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	old := p.snapshotDisk()
	if err := c.ImportState(must(c.ExportState())); err != nil {
		t.Errorf("import the state of a new client: %v", err)
	}
	mustCall(t, c, "put", "a", "1")
	saved := must(c.ExportState())
	again := p.newCaller()
	// ImportState tolerates a byte order mark and an unknown field.
	for _, text := range [][]byte{saved, append([]byte("\ufeff"), saved...), bytes.Replace(saved, []byte("{"), []byte(`{"later":1,`), 1)} {
		if err := again.ImportState(text); err != nil {
			t.Fatalf("ImportState(%s): %v", text, err)
		}
	}
	mustCall(t, again, "get", "a")
	p.restartOnDisk(old)
	p.expectRollbackDetected(again, "after a restart of the caller")

	other := p.newCaller()
	other.Target.RuntimeKey = newTestHost(t, func(c *Config) { c.Keys = newKeys(t, 'm') }).host.PublicKey()
	if err := other.ImportState(saved); err != nil || len(marksOf(other)) != 0 {
		t.Errorf("states of another runtime: %v, %v, want them ignored", marksOf(other), err)
	}
	for name, text := range map[string]string{
		"nothing": "", "no object": "[]", "no state": strings.Replace(string(saved), `"states":["`, `"states":["","`, 1),
		"another project": strings.Replace(string(saved), p.projectID("p").String(), p.projectID("q").String(), 1),
		"a later format":  strings.Replace(string(saved), "{", `{"version":2,`, 1), "too much": string(saved) + strings.Repeat(" ", 16<<10),
	} {
		if err := p.newCaller().ImportState([]byte(text)); err == nil {
			t.Errorf("%s: ImportState succeeded, want an error", name)
		}
	}
}

// A client keeps the marks of two unrelated replies, because neither covers the other. The marks of concurrent calls collapse into
// one with the next call.
func TestCallsAtTheSameTime(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c := p.newCaller()
	mustCall(t, c, "put", "a", "0")
	old := p.snapshotDisk()
	mustCall(t, c, "put", "a", "1")
	one := marksOf(c)
	p.restartOnDisk(old)
	fork := p.newCaller()
	mustCall(t, fork, "put", "a", "2")
	// The client learns of the fork, too.
	if err := c.ImportState(must(fork.ExportState())); err != nil {
		t.Fatal(err)
	}
	if len(marksOf(c)) != 2 || !bytes.Equal(marksOf(c)[0], one[0]) {
		t.Fatalf("marks = %v, want the client's own and that of the fork", marksOf(c))
	}
	p.expectRollbackDetected(c, "one of two forks")

	p = newRollbackHost(t)
	c = p.newCaller()
	var all sync.WaitGroup
	for range 20 {
		all.Go(func() { mustCall(t, c, "add", "n") })
	}
	all.Wait()
	p.restartOnDisk(p.files)
	mustCall(t, c, "add", "n")
	if n := len(marksOf(c)); n != 1 {
		t.Errorf("the client has %d marks, want 1", n)
	}
}

// Marks have a fixed size and never repeat, so they do not reveal whether other callers have changed data.
func TestMarksDoNotRevealWrites(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t)
	c, other := p.newCaller(), p.newCaller()
	seen := map[string]bool{}
	for i := range 4 {
		mustCall(t, c, "get", "a")
		mark := marksOf(c)[0]
		if len(mark) != history.MarkSize || seen[string(mark)] {
			t.Errorf("after %d changes the mark is %x, want a new mark of MarkSize bytes", i/2, mark)
		}
		seen[string(mark)] = true
		if i%2 == 1 {
			mustCall(t, other, "put", "a", "1")
		}
	}
	// The host refuses another project's mark, and a damaged one.
	p.deploy("q", "v1", 1)
	q := p.client("q", "v1")
	mustCall(t, q, "get", "a")
	for name, mark := range map[string][]byte{"of another project": marksOf(q)[0], "damaged": append(marksOf(c)[0][1:], 0), "short": {1}} {
		m := wire.CallMessage{Session: p.host.currentSession(), Invocation: wire.NewInvocation(), Args: args(), Seen: [][]byte{mark}}
		sealed, opener, err := sealCall(c.Target, "echo", m, wire.Speaks)
		if err != nil {
			t.Fatal(err)
		}
		if _, refused := opener.OpenReply(must(p.host.Call(t.Context(), c.Target.Project, "echo", c.Target.Code, sealed))); !errors.Is(refused, client.ErrOlderState) {
			t.Errorf("a mark that is %s: %v, want ErrOlderState", name, refused)
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
