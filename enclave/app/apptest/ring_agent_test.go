package apptest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// runAgent is nil on systems that have no agent.
var runAgent func(ctx context.Context, place *platform.Place, log io.Writer, args ...string) int

// ringAgent is a client of a real agent. Outages affect the agent, but not its clients.
type ringAgent struct {
	ctx            context.Context
	transport      *http.Transport
	address, token string
	ciphertext     string // for rewrap
}

// startAgent adds the agent's streams and transit to the entrances.
func (s *ringSequence) startAgent() {
	world := s.site.world
	place := &platform.Place{
		TEE:  s.launchBuild("agent"),
		Root: world.Root(), Collateral: world.Collateral, Clock: world.Now,
		Cluster: mustGet(clusterfile.Parse(s.site.ClusterFile()))(s.t),
	}
	a := &ringAgent{
		ctx:       exemptTB{s.t}.Context(),
		transport: &http.Transport{DialContext: s.network.DialContext, DisableKeepAlives: true},
		address:   s.network.Address().String(),
	}
	tokenFile := filepath.Join(s.t.TempDir(), "token")
	log := new(processtest.Log)
	exited := make(chan int)
	go func() {
		exited <- runAgent(s.t.Context(), place, log, "--policy", s.build.Policy, "--listen", a.address, "--token-file", tokenFile)
	}()
	s.t.Cleanup(func() {
		if code := <-exited; code != 0 || s.t.Failed() {
			s.t.Errorf("the agent has exited with %d, and this log:\n%s", code, log)
		}
	})
	time.Sleep(time.Second)
	a.token = string(mustGet(os.ReadFile(tokenFile))(s.t))
	mustGet(a.transit("encrypt/cards", `{"plaintext": ""}`))(s.t)

	addTransit := func(route string, body func() string) {
		s.entrances = append(s.entrances, &entrance{
			name: "transit/" + route, check: checkedTransit, recovery: settlingTime,
			encrypt: func(context.Context) (uint64, error) { return a.transit(route+"/cards", body()) },
		})
	}
	addTransit("encrypt", func() string { return `{"plaintext": ""}` })
	addTransit("datakey/plaintext", func() string { return "{}" })
	addTransit("rewrap", func() string { return fmt.Sprintf(`{"ciphertext": %q}`, a.ciphertext) })
	s.entrances[len(s.entrances)-1].recovery = never // its ciphertext may be disabled or lost
	s.streamers = append(s.streamers, &streamer{name: "the agent", check: checkedAgentStream, recovery: settlingTime, begin: a.beginStream})
}

func (a *ringAgent) post(path string, body []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(a.ctx, http.MethodPost, "http://"+a.address+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+a.token)
	r.Header.Set("Additional-Data", "-")
	response, err := a.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	result, err := io.ReadAll(response.Body)
	switch {
	case err != nil || response.StatusCode == http.StatusOK:
		return result, err
	case bytes.Contains(result, []byte(`"code":"stream"`)):
		return nil, fmt.Errorf("%w: %s", seal.ErrRotated, result)
	case response.StatusCode == http.StatusInternalServerError:
		return nil, fmt.Errorf("%w: %s", errNoStableCode, result)
	}
	return nil, fmt.Errorf("%s: %s", response.Status, result)
}

// transit returns the version of the new ciphertext.
func (a *ringAgent) transit(path, body string) (version uint64, err error) {
	raw, err := a.post("transit/"+path, []byte(body))
	if err != nil {
		return 0, err
	}
	var reply struct{ Data struct{ Ciphertext string } }
	if err := json.Unmarshal(raw, &reply); err != nil {
		return 0, err
	}
	if !strings.HasPrefix(path, "datakey") {
		a.ciphertext = reply.Data.Ciphertext
	}
	_, err = fmt.Sscanf(reply.Data.Ciphertext, "vault:v%d:", &version)
	return version, err
}

// agentStream makes a stream of the agent look like one of Go.
type agentStream struct {
	agent  *ringAgent
	id     string
	offset int
	dst    io.Writer
}

func (a *ringAgent) beginStream(_ context.Context, dst io.Writer, _ []byte) (io.WriteCloser, error) {
	id, err := a.post("claviger/seal-stream/orders", nil)
	if err != nil {
		return nil, err
	}
	w := &agentStream{agent: a, id: string(id), dst: dst}
	return w, w.send("stream", nil) // returns the header
}

func (w *agentStream) send(route string, piece []byte) error {
	output, err := w.agent.post(fmt.Sprintf("claviger/%s/orders/%s?offset=%d", route, w.id, w.offset), piece)
	if err != nil {
		return err
	}
	w.offset += len(piece)
	_, err = w.dst.Write(output)
	return err
}

func (w *agentStream) Write(piece []byte) (int, error) { return len(piece), w.send("stream", piece) }
func (w *agentStream) Close() error                    { return w.send("stream-end", nil) }
