//go:build linux

package spiffe

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const emptyMessage = "\x00\x00\x00\x00\x00"

type fixture struct {
	*agenttest.Fake
	t      *testing.T
	socket string
	door   *Door
}

func newFixture(t *testing.T) *fixture {
	f := agenttest.NewFake()
	return &fixture{f, t, agenttest.Memory(t) + "/spiffe.sock", NewDoor(&renewal.Source{Authority: f})}
}

func (w *fixture) startAgent(args ...string) (*agenttest.Running, error) {
	return agenttest.Start(w.t, w.Config(), w.door, append([]string{"--spiffe", w.socket}, args...)...)
}

func (w *fixture) dialSocket() net.Conn {
	conn := agenttest.Must(net.Dial("unix", w.socket))(w.t)
	w.t.Cleanup(func() { conn.Close() })
	return conn
}

func (w *fixture) dialAsNobody(groups ...int) (conn net.Conn, err error) {
	agenttest.AsNobody(w.t, groups, func() { conn, err = net.Dial("unix", w.socket) })
	if err == nil {
		w.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

// callMethod makes one gRPC call. The header arguments alternate between name and value, and an empty value removes the header.
func (w *fixture) callMethod(conn net.Conn, method string, body io.Reader, header ...string) *http.Response {
	w.t.Helper()
	transport := &http.Transport{Protocols: new(http.Protocols), DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
	transport.Protocols.SetUnencryptedHTTP2(true)
	r := agenttest.Must(http.NewRequestWithContext(w.t.Context(), "POST", "http://agent/SpiffeWorkloadAPI/"+method, body))(w.t)
	header = append([]string{"Content-Type", "application/grpc", "workload.spiffe.io", "true"}, header...)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
		if header[i+1] == "" {
			r.Header.Del(header[i])
		}
	}
	return agenttest.Must(transport.RoundTrip(r))(w.t)
}

func (w *fixture) fetchSVID(conn net.Conn, header ...string) *http.Response {
	w.t.Helper()
	return w.callMethod(conn, "FetchX509SVID", strings.NewReader(emptyMessage), header...)
}

func (w *fixture) readMessage(r *http.Response) []byte {
	w.t.Helper()
	prefix := make([]byte, 5)
	agenttest.Must(io.ReadFull(r.Body, prefix))(w.t)
	message := make([]byte, binary.BigEndian.Uint32(prefix[1:]))
	agenttest.Must(io.ReadFull(r.Body, message))(w.t)
	return message
}

// wantStatus checks that a response ends with the given gRPC status, without a further message.
func (w *fixture) wantStatus(attempt string, r *http.Response, want code) {
	w.t.Helper()
	body := agenttest.Must(io.ReadAll(r.Body))(w.t)
	get := func(name string) string { return cmp.Or(r.Header.Get(name), r.Trailer.Get(name)) }
	w.t.Logf("%s: gRPC status %s, %s", attempt, get("Grpc-Status"), agenttest.Must(url.PathUnescape(get("Grpc-Message")))(w.t))
	if get("Grpc-Status") != fmt.Sprint(want) || len(body) > 0 {
		w.t.Errorf("%s: %d bytes, want none and status %d", attempt, len(body), want)
	}
}

// waitForClose waits until the agent closes a connection.
func waitForClose(conn net.Conn) bool {
	conn.SetReadDeadline(time.Now().Add(time.Minute))
	_, err := io.Copy(io.Discard, conn)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

func TestBadRequests(t *testing.T) {
	w := newFixture(t)
	agenttest.Must(w.startAgent())(t)
	w.wantStatus("no metadata", w.fetchSVID(w.dialSocket(), "workload.spiffe.io", ""), invalidArgument)
	w.wantStatus("wrong metadata", w.fetchSVID(w.dialSocket(), "workload.spiffe.io", "True"), invalidArgument)
	for _, c := range []struct {
		attempt, method, body string
		want                  code
	}{
		{"a message of 4 GiB", "FetchX509SVID", "\x00\xff\xff\xff\xff", resourceExhausted},
		{"a compressed message", "FetchX509SVID", "\x01\x00\x00\x00\x00", unimplemented},
		{"half a message", "FetchX509SVID", "\x00\x00\x00\x00\x02x", invalidArgument},
		{"no message", "FetchX509Bundles", "", invalidArgument},
		{"a JWT", "FetchJWTSVID", emptyMessage, unimplemented},
		{"an unknown method", "FetchRootKey", emptyMessage, unimplemented},
	} {
		w.wantStatus(c.attempt, w.callMethod(w.dialSocket(), c.method, strings.NewReader(c.body)), c.want)
	}
	if r := w.fetchSVID(w.dialSocket(), "Content-Type", "text/plain"); r.StatusCode != http.StatusUnsupportedMediaType {
		t.Errorf("a request that is not gRPC got %s, want 415", r.Status)
	}
	other := protoField(1, []byte("spiffe://fake.claviger/acme/bank"))
	got := w.readMessage(w.callMethod(w.dialSocket(), "FetchX509SVID", bytes.NewReader(append([]byte{0, 0, 0, 0, byte(len(other))}, other...))))
	if !bytes.Contains(got, []byte("/acme/shop")) || bytes.Contains(got, []byte("bank")) {
		t.Error("the request body changed the SPIFFE ID, want /acme/shop")
	}
}

func TestSocketAndFlags(t *testing.T) {
	for args, text := range map[string]string{
		"--spiffe @abstract": "give the path", "--spiffe tcp://127.0.0.1:1": "give the path", "--spiffe /" + strings.Repeat("x", 107): "at most 107",
		"--spiffe= --spiffe-group 1": "needs --spiffe", "--spiffe " + t.TempDir(): "is not a socket",
	} {
		if _, err := newFixture(t).startAgent(strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("start with %s: %v, want an error with %q", args, err, text)
		}
	}
	w := newFixture(t)
	stale := agenttest.Must(net.ListenUnix("unix", &net.UnixAddr{Name: w.socket}))(t)
	stale.SetUnlinkOnClose(false)
	stale.Close()
	running := agenttest.Must(w.startAgent())(t)
	if _, err := newFixture(t).startAgent("--spiffe", w.socket); err == nil {
		t.Error("a second agent takes the socket")
	}
	w.readMessage(w.fetchSVID(w.dialSocket()))
	running.Stop()
	if _, err := os.Lstat(w.socket); err == nil {
		t.Error("the socket still exists after Stop")
	}
}

func TestStreamsEndWithTheCertificate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for cause, want := range map[error]code{agenttest.ErrShutOut: permissionDenied, agenttest.ErrAway: unavailable} {
		w := newFixture(t)
		w.door.ioTimeout = time.Second
		w.Change(func(s *agenttest.FakeState) { s.Lifetime = 4 * time.Second })
		agenttest.Must(w.startAgent())(t)
		svids, bundles := w.fetchSVID(w.dialSocket()), w.callMethod(w.dialSocket(), "FetchX509Bundles", strings.NewReader(emptyMessage))
		w.readMessage(bundles)
		if bytes.Equal(w.readMessage(svids), w.readMessage(svids)) {
			t.Error("the same certificate twice")
		}
		w.Change(func(s *agenttest.FakeState) { s.Err = cause })
		w.wantStatus("an open stream: "+cause.Error(), bundles, want)
		w.wantStatus("a new call: "+cause.Error(), w.fetchSVID(w.dialSocket()), want)
	}
}

func TestSlowCallers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := newFixture(t)
	w.door.ioTimeout = time.Second
	w.Change(func(s *agenttest.FakeState) {
		s.Lifetime, s.Bundle = 4*time.Second, []*x509.Certificate{{Raw: make([]byte, 5<<20)}} // more than the window of Go's client
	})
	agenttest.Must(w.startAgent())(t)
	slow, reader := w.fetchSVID(w.dialSocket()), w.fetchSVID(w.dialSocket())
	for range 3 {
		w.readMessage(reader)
	}
	if _, err := io.Copy(io.Discard, slow.Body); err == nil {
		t.Error("the stream of a caller that does not read has not been reset")
	}
	never, writer := io.Pipe()
	defer writer.Close()
	if r := w.callMethod(w.dialSocket(), "FetchX509SVID", never); r.Header.Get("Grpc-Status") != fmt.Sprint(invalidArgument) {
		t.Errorf("a request that never arrives: %v; want the status InvalidArgument", r.Header)
	}
	if !waitForClose(w.dialSocket()) {
		t.Error("the agent did not close an idle connection")
	}
}

// A local user outside the configured group must not obtain a certificate, replace the socket, or use up the agent's connections.
func TestOtherUserIsRefused(t *testing.T) {
	testtier.Long(t) // it compares the real time with the agent's timeout
	const group = 4242
	w := newFixture(t)
	running := agenttest.Must(w.startAgent("--spiffe-group", fmt.Sprint(group)))(t)
	_, err := w.dialAsNobody()
	t.Logf("another user connects: %v", err)
	if !errors.Is(err, os.ErrPermission) {
		t.Error("the socket's mode allows an unauthorized user to connect")
	}
	agenttest.AsNobody(t, nil, func() { err = os.Remove(w.socket) })
	t.Logf("another user removes the socket, to listen there: %v", err)
	if !errors.Is(err, os.ErrPermission) {
		t.Error("an unauthorized user was not denied the removal of the socket")
	}
	agenttest.Must(0, os.Chmod(w.socket, 0o666))(t)
	w.wantStatus("another user's request after a chmod 666", w.fetchSVID(agenttest.Must(w.dialAsNobody(group+1))(t)), permissionDenied)
	if !strings.Contains(running.Log(), "uid=65534") {
		t.Error("the log does not name the unauthorized user")
	}
	many := []int{group}
	for id := range 100 {
		many = append(many, 100+id)
	}
	w.readMessage(w.fetchSVID(agenttest.Must(w.dialAsNobody(many...))(t)))

	for _, c := range []struct {
		who           string
		limit, member int
	}{{"an unauthorized user", maxUnauthorizedConns, 1}, {"a member of the group", maxUserConns, group}} {
		var last net.Conn
		for range c.limit + 1 {
			last = agenttest.Must(w.dialAsNobody(c.member))(t)
		}
		if began := time.Now(); !waitForClose(last) || time.Since(began) >= unauthorizedTimeout {
			t.Errorf("%s has more than %d connections", c.who, c.limit)
		}
		w.readMessage(w.fetchSVID(w.dialSocket()))
		t.Logf("%s opens %d connections: the agent closes the last, and serves other users", c.who, c.limit+1)
	}
}

// guest is an agent, and the programs with go-spiffe beside it.
type guest struct {
	t                   *testing.T
	program, socket, id string
}

func newGuest(t *testing.T, cluster *agenttest.Cluster, program, name string) *guest {
	g, source := &guest{t: t, program: program, socket: "unix://" + agenttest.Memory(t) + "/spiffe.sock"}, new(renewal.Source)
	agenttest.Must(agenttest.Start(t, cluster.Guest(name, "7s"), NewDoor(source), "--spiffe", g.socket))(t)
	g.id = source.Current().SVID.ID()
	return g
}

// startPeer starts the go-spiffe program. The test fails if the program writes to standard error before it is stopped.
func (g *guest) startPeer(args ...string) (lines *bufio.Scanner, stop func()) {
	ctx, cancel := context.WithTimeout(g.t.Context(), 3*time.Minute)
	cmd, complaints := exec.CommandContext(ctx, g.program, args...), new(strings.Builder)
	cmd.Env, cmd.Stderr = []string{"SPIFFE_ENDPOINT_SOCKET=" + g.socket}, complaints
	lines = bufio.NewScanner(agenttest.Must(cmd.StdoutPipe())(g.t))
	agenttest.Must(0, cmd.Start())(g.t)
	return lines, func() {
		cancel()
		cmd.Wait()
		if complaints.Len() > 0 {
			g.t.Errorf("the go-spiffe %s wrote to standard error: %s", args[0], complaints)
		}
	}
}

// side is the certificate of one side of a connection.
type side struct {
	serial         string
	chain, seconds int
}

func TestGoSPIFFE(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	program := t.TempDir() + "/peer"
	peer := harness.Program{Package: ".", Dir: "peer", Flags: []string{"-buildvcs=false"}}
	agenttest.Must(0, peer.Build(program))(t)
	cluster := agenttest.NewCluster(t)
	shop, billing := newGuest(t, cluster, program, "shop"), newGuest(t, cluster, program, "billing")
	address, stopServer := shop.startPeer("server", billing.id)
	defer stopServer()
	address.Scan()
	connections, stopClient := billing.startPeer("client", shop.id, address.Text())
	defer stopClient()

	servers, clients := map[string]bool{}, map[string]bool{}
	during := func(phase string, done func(server, client side) bool) {
		var count, failures, mixed int
		for server, client := (side{}), (side{}); !done(server, client); count++ {
			if !connections.Scan() {
				t.Fatalf("%s: the client has ended after %d connections", phase, count)
			}
			if _, err := fmt.Sscanf(connections.Text(), "ok %s %d %d %s %d %d", &server.serial, &server.chain, &server.seconds, &client.serial, &client.chain, &client.seconds); err != nil {
				failures++
				t.Error(connections.Text())
				continue
			}
			servers[server.serial] = true
			clients[client.serial] = true
			if server.chain != client.chain {
				mixed++
			}
		}
		t.Logf("%s: %d connections, %d failures, %d between two CAs; so far %d certificates of the server and %d of the client", phase, count, failures, mixed, len(servers), len(clients))
	}
	during("ten renewals", func(_, _ side) bool { return len(servers) > 10 && len(clients) > 10 })
	// A recovery can take longer than such certificates last.
	cluster.SetLifetime("shop", "1h")
	cluster.SetLifetime("billing", "1h")
	during("a change to certificates for an hour", func(server, client side) bool { return min(server.seconds, client.seconds) > 60 })
	cluster.Recover()
	during("a recovery, until both have the new CA", func(server, client side) bool { return server.chain == 2 && client.chain == 2 })

	impostor, stop := shop.startPeer("client", shop.id, address.Text())
	defer stop()
	impostor.Scan()
	if !strings.Contains(impostor.Text(), "bad certificate") {
		t.Errorf("a client of another policy: %s; want bad certificate", impostor.Text())
	}
	jwt, stop := shop.startPeer("jwt")
	defer stop()
	for _, want := range []string{"CAs: 2", "JWT keys: 0", "fetch: rpc error: code = Unimplemented", "validate: rpc error: code = Unimplemented"} {
		jwt.Scan()
		if !strings.HasPrefix(jwt.Text(), want) {
			t.Errorf("%q, want %q", jwt.Text(), want)
		}
	}
}
