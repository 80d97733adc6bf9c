//go:build linux

package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/fakenitro"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// The agent runs its code for real hardware, with a fake /dev/nsm and a fake parent.
func TestAgentInAnEnclave(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	world, dir := sim.NewWorld([32]byte{1}, nil), t.TempDir()
	cluster := must(simcluster.StartOnAWS(t.Context(), world, t.TempDir(), simcluster.Slots, slog.New(slog.DiscardHandler)))(t)
	defer cluster.Close()
	if err := cluster.File().Create(filepath.Join(dir, "cluster.json")); err != nil {
		t.Fatal(err)
	}
	const firstPort = 8001
	nodes, config := cluster.Endpoints(), "vsock:\n"
	for i, node := range nodes {
		config += fmt.Sprintf("  %s: %d\n", node, firstPort+i)
	}
	if err := os.WriteFile(filepath.Join(dir, "guest.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	var forwarded atomic.Int32
	parent := func(ctx context.Context, port uint32) (net.Conn, error) {
		forwarded.Add(1)
		return new(net.Dialer).DialContext(ctx, "tcp", nodes[port-firstPort])
	}
	boot := func(machine, image, path, body string) string {
		signer := must(must(world.Machine(machine))(t).Launch(sim.Image{Kind: enclave.Nitro, Name: image}))(t)
		forwarded.Store(0)
		answer := askAgent(t, &Hardware{Machine: platform.Options{Root: world.Root(), Kernel: fakenitro.Enclave(signer)}, Parent: parent}, dir, path, body)
		if forwarded.Load() == 0 {
			t.Error("the agent did not connect through the parent instance")
		}
		return answer
	}
	const plaintext = `"plaintext":"c2VjcmV0"`
	var encrypted struct{ Data struct{ Ciphertext string } }
	answer := boot("first", "shop", "encrypt/orders", "{"+plaintext+"}")
	if err := json.Unmarshal([]byte(answer), &encrypted); err != nil || encrypted.Data.Ciphertext == "" {
		t.Fatalf("encrypt returned %s, %v; want a ciphertext", answer, err)
	}
	body := fmt.Sprintf(`{"ciphertext":%q}`, encrypted.Data.Ciphertext)
	if answer := boot("second", "shop", "decrypt/orders", body); !strings.Contains(answer, plaintext) {
		t.Errorf("the same image on another parent: %s; want the plaintext", answer)
	}
	if answer := boot("first", "other", "decrypt/orders", body); strings.Contains(answer, plaintext) {
		t.Errorf("another image decrypted the ciphertext: %s", answer)
	}
}

// readyLog passes a log on, and closes its channel when the agent is ready.
type readyLog struct {
	io.Writer
	ready chan struct{}
}

func (l readyLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("msg=ready")) {
		close(l.ready)
	}
	return l.Writer.Write(line)
}

// askAgent runs the agent for one request to Vault's transit API.
func askAgent(t *testing.T, h *Hardware, dir, path, body string) string {
	t.Helper()
	run := must(os.MkdirTemp("", "agent"))(t) // t.TempDir is too long for a socket's name
	defer os.RemoveAll(run)
	socket, token := filepath.Join(run, "socket"), filepath.Join(run, "token")
	log, ended := readyLog{t.Output(), make(chan struct{})}, make(chan struct{})
	ctx, stop := context.WithCancel(t.Context())
	defer func() { stop(); <-ended }()
	go func() {
		defer close(ended)
		s := &cli.Streams{Out: io.Discard, Err: log}
		cli.Run(ctx, AgentCommand(s, func() Source { return h }), s,
			[]string{"--config", filepath.Join(dir, "guest.yaml"), "--timeout", "1m", "--vault", "unix://" + socket, "--vault-token-file", token})
	}()
	select {
	case <-log.ready:
	case <-ended:
		t.Fatal("the agent has ended")
	}
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/v1/transit/"+path, strings.NewReader(body)))(t)
	request.Header.Set("X-Vault-Token", strings.TrimSpace(string(must(os.ReadFile(token))(t))))
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }}
	response := must(transport.RoundTrip(request))(t)
	defer response.Body.Close()
	return string(must(io.ReadAll(response.Body))(t))
}
