package sealapi_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/sealapi"
)

// sendHead opens a connection, and sends the header of a POST. Each of the extra lines ends in CRLF.
func (f *fixture) sendHead(path, protocol string, length int, extra string) (*net.TCPConn, *bufio.Reader) {
	f.Helper()
	conn := agenttest.Must(net.Dial("tcp", strings.TrimPrefix(f.address, "http://")))(f).(*net.TCPConn)
	f.Cleanup(func() { conn.Close() })
	const head = "POST %s %s\r\nHost: agent\r\nAuthorization: Bearer %s\r\nAdditional-Data: -\r\nContent-Length: %d\r\n%s\r\n"
	agenttest.Must(fmt.Fprintf(conn, head, path, protocol, f.token, length, extra))(f)
	return conn, bufio.NewReader(conn)
}

func (f *fixture) readResponse(replies *bufio.Reader) *http.Response {
	f.Helper()
	return agenttest.Must(http.ReadResponse(replies, nil))(f)
}

func TestHalfClosedRequestIsAnswered(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	for path, body := range map[string]string{sealapi.Prefix + "key/orders/db?version=1": "", "/v1/transit/encrypt/cards": `{"plaintext": ""}`} {
		conn, replies := f.sendHead(path, "HTTP/1.1", len(body), "")
		agenttest.Must(io.WriteString(conn, body))(t)
		must(t, conn.CloseWrite())
		if response := f.readResponse(replies); response.StatusCode != http.StatusOK {
			t.Errorf("%s: got %s", path, response.Status)
		}
	}
}

// The clients read nothing while they send, and their bodies exceed the buffers of the connection.
func TestUploadIsNotBrokenByItsAnswer(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	body := f.call("POST seal/orders", plaintext, row7...) + strings.Repeat("x", 12<<20)
	for _, c := range []struct {
		path, expect string
		want         int
	}{
		{sealapi.Prefix + "outdated/orders", "Expect: 100-continue\r\n", http.StatusOK},
		{sealapi.Prefix + "unseal/other", "Expect: 100-continue\r\n", http.StatusUnprocessableEntity},
		{"/v1/transit/encrypt/cards", "", http.StatusRequestEntityTooLarge},
	} {
		conn, replies := f.sendHead(c.path, "HTTP/1.1", len(body), c.expect)
		if c.expect != "" && f.readResponse(replies).StatusCode != http.StatusContinue {
			t.Fatalf("%s: no 100 Continue", c.path)
		}
		agenttest.Must(io.WriteString(conn, body))(t)
		if response := f.readResponse(replies); response.StatusCode != c.want {
			t.Errorf("%s: got %s, want %d", c.path, response.Status, c.want)
		}
	}
}

func TestStreamEndsWithACutReply(t *testing.T) {
	t.Parallel()
	cfg := agenttest.NewCluster(t).Guest("shop", "1h")
	cfg.Audit = agenttest.Must(agent.NewAuditFile(filepath.Join(t.TempDir(), "audit"), cfg.Sealing.Log))(t) // wraps the ResponseWriter
	f := startAgent(t, cfg)
	id := f.call("POST seal-stream/orders", "", row7...)
	conn, replies := f.sendHead(sealapi.Prefix+"stream/orders/"+id+"?offset=0", "HTTP/1.0", sealapi.MaxPlaintext, "")
	agenttest.Must(conn.Write(make([]byte, sealapi.MaxPlaintext)))(t)
	if response := f.readResponse(replies); response.StatusCode != http.StatusOK || response.ContentLength < 0 {
		t.Errorf("got %s with the length %d, want 200 with a length", response.Status, response.ContentLength)
	}
	must(t, conn.Close())
	f.want("409 stream", fmt.Sprintf("POST stream-end/orders/%s?offset=%d", id, sealapi.MaxPlaintext), "")
}

func TestStreamEndsWithAnUnrecordedReply(t *testing.T) {
	t.Parallel()
	cfg := agenttest.NewCluster(t).Guest("shop", "1h")
	auditFile := filepath.Join(t.TempDir(), "audit")
	cfg.Audit = agenttest.Must(agent.NewAuditFile(auditFile, cfg.Sealing.Log))(t)
	f := startAgent(t, cfg)
	id := f.call("POST seal-stream/orders", "", row7...)
	must(t, os.Remove(auditFile))
	must(t, os.Mkdir(auditFile, 0o700))
	f.want("503 not_recorded", "POST stream/orders/"+id+"?offset=0", plaintext)
	must(t, os.Remove(auditFile))
	f.want("409 stream", fmt.Sprintf("POST stream-end/orders/%s?offset=%d", id, len(plaintext)), "")
}
