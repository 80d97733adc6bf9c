package logserver

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestQueriesSelectEntries(t *testing.T) {
	g := startGuest(t)
	g.appendToJournal(time.Now().Add(-time.Hour), makeOutput("db", "old"))
	g.appendToJournal(time.Now(),
		makeOutput("web", "panic \x1b[2J\xff"),
		makeReport("web", "failed"),
		[]string{"_UID=0", "_SYSTEMD_UNIT=init.scope", "UNIT=container-web.service", "MESSAGE=restart"},
		[]string{"_UID=33", "_SYSTEMD_UNIT=other.service", "UNIT=container-web.service", "MESSAGE=not systemd"},
		makeOutput("db", "new"),
	)
	all := []string{"db|old", "web|panic \x1b[2J\ufffd", "web*failed", "web*restart", "db|new"}
	for _, c := range []struct {
		query logapi.Query
		want  []string
	}{
		{everything, all},
		{logapi.Query{Tail: logapi.AllEntries, Services: []string{"web"}}, all[1:4]},
		{logapi.Query{Tail: 2}, all[3:]},
		{logapi.Query{Tail: 0}, nil},
		{logapi.Query{Tail: logapi.AllEntries, Since: 30 * time.Minute}, all[1:]},
		{logapi.Query{Tail: logapi.AllEntries, Since: 1e6 * time.Hour}, all},
		{logapi.Query{Tail: 100, Since: 30 * time.Minute}, all[1:]},
		{logapi.Query{Tail: 1, Since: 30 * time.Minute}, all[4:]},
		{logapi.Query{Tail: 2, System: true}, []string{"other.service|not systemd", "db|new"}},
	} {
		got, err := g.readLogs(g.connectAs(reader), c.query)
		must(t, err)
		if !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %q, want %q", c.query, got, c.want)
		}
	}
	for want, query := range map[string]logapi.Query{
		"the services are db, web": {Services: []string{"--version"}},
		"not a number of lines":    {Tail: -2},
		"not a duration":           {Since: -1},
	} {
		if _, err := g.readLogs(g.connectAs(reader), query); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%+v: error = %v, want %q", query, err, want)
		}
	}
}

func TestOutputOfAnEndedLauncherIsFound(t *testing.T) {
	g := startGuest(t)
	g.appendToJournal(time.Now(),
		[]string{"_UID=0", "_TRANSPORT=stdout", "SYSLOG_IDENTIFIER=container-web", "MESSAGE=the reason"},
		[]string{"_UID=0", "_TRANSPORT=stdout", "SYSLOG_IDENTIFIER=container-db", "MESSAGE=another service"},
		[]string{"_UID=33", "_TRANSPORT=stdout", "SYSLOG_IDENTIFIER=container-web", "MESSAGE=not a launcher"},
	)
	got, err := g.readLogs(g.connectAs(reader), logapi.Query{Tail: logapi.AllEntries, Services: []string{"web"}})
	must(t, err)
	if want := []string{"web|the reason"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLongEntriesDoNotHideLaterOnes(t *testing.T) {
	g := startGuest(t)
	longest := strings.Repeat("\x01", logapi.MaxText)
	g.appendToJournal(time.Now(), makeOutput("web", longest), makeOutput("web", strings.Repeat("x", 1<<20)), makeOutput("web", "last"))
	got, err := g.readLogs(g.connectAs(reader), everything)
	must(t, err)
	want := []string{"web|" + longest, "journal|(an entry is too long or malformed, and was left out)", "web|last"}
	if !slices.Equal(got, want) {
		t.Errorf("got %.70q, want %.70q", got, want)
	}
}

func TestFollowDeliversNewEntries(t *testing.T) {
	g := startGuest(t)
	g.appendToJournal(time.Now(), makeOutput("web", "first"))
	err := g.connectAs(reader).Logs(t.Context(), logapi.Query{Tail: logapi.AllEntries, Follow: true}, func(entry logapi.Entry) error {
		if entry.Text != "first" {
			return errors.New(entry.Text)
		}
		g.appendToJournal(time.Now(), makeOutput("web", "second"))
		return nil
	})
	if fmt.Sprint(err) != "second" {
		t.Errorf("following ended with %v, want the second entry", err)
	}
}

func TestServicesHaveTheirStateAndLastEvent(t *testing.T) {
	g := startGuest(t)
	if _, err := g.connectAs(reader).Services(t.Context()); !errors.Is(err, logapi.ErrIncomplete) {
		t.Errorf("with a failing systemctl: error = %v, want ErrIncomplete", err)
	}
	g.writeFile("db/service_running", "")
	g.writeFile("db/service_healthy", "")
	g.writeFile("web/earlier-restarts", "4")
	g.writeFile("units", "NRestarts=0\nId=container-db.service\nActiveState=active\nSubState=running\n\n"+
		"NRestarts=3\nExecMainStatus=243\nId=container-web.service\nActiveState=activating\nSubState=auto-restart\n")
	g.appendToJournal(time.Now(), makeReport("db", "service db started"), makeReport("db", "service db is healthy"), makeOutput("db", "service db failed"))
	got, err := g.connectAs(reader).Services(t.Context())
	must(t, err)
	want := []logapi.Service{
		{Name: "db", State: "running", Health: "healthy", LastEvent: "is healthy"},
		{Name: "web", State: "restarting", Restarts: 7, LastEvent: "did not get its secrets: 'claviger guest logs --system' says why"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestOnlyReadersAreServed(t *testing.T) {
	g := startGuest(t)
	g.expectResult("an unknown key", g.connectAs(governtest.New(2)), "is not in the image's x-claviger.log_readers")
	var earlier []byte
	_, err := logapi.NewClient(g.target, func(text []byte) ([]byte, error) {
		earlier = reader.Sign(govern.Namespace, text)
		return earlier, nil
	})
	must(t, err)
	for name, signature := range map[string][]byte{"the signature of another TLS key": earlier, "no signature": nil, "zeros": make([]byte, 4096)} {
		client, err := logapi.NewClient(g.target, func([]byte) ([]byte, error) { return signature, nil })
		must(t, err)
		g.expectResult(name, client, "signature refused")
	}
	g.expectResult("the reader", g.connectAs(reader), "")
}

func TestReaderVerifiesTheGuest(t *testing.T) {
	g := startGuest(t)
	other := startGuest(t)
	other.target.Authorities = g.target.Authorities
	other.expectResult("another cluster", other.connectAs(reader), "no valid certificate from this cluster")

	g.agent = g.cluster.Guest("shop", "1h")
	g.renewCertificate()
	g.expectResult("another policy", g.connectAs(reader), "it has the policy acme/shop, and not acme/notes")

	g.target.Policy = "acme/shop"
	g.replaceServer(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, `{"text": "an upload"}`) })
	g.expectResult("a container with the same certificate", g.connectAs(reader), "another service of the guest has answered")
}

func TestInterruptedResponseIsAnError(t *testing.T) {
	g := startGuest(t)
	g.replaceServer(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", logapi.ContentType)
		_ = sendBlock(w, []byte("{}\n"))
		panic(http.ErrAbortHandler)
	})
	g.expectResult("a connection that ends between two lines", g.connectAs(reader), "the response is incomplete")
}

// replaceServer points the client at a handler that has the guest's certificate.
func (g *testGuest) replaceServer(handler http.HandlerFunc) {
	certificate, err := tls.LoadX509KeyPair(g.pathOf("both.pem"), g.pathOf("both.pem"))
	must(g.t, err)
	server := httptest.NewUnstartedServer(handler)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	server.StartTLS()
	g.t.Cleanup(server.Close)
	g.target.Address = server.Listener.Addr().String()
}

func TestLogsOutliveRecoveryAndExpiry(t *testing.T) {
	g := startGuest(t)
	withOldBundle := g.connectAs(reader)
	g.cluster.Recover()
	bundle, err := g.agent.Client.Bundle(t.Context())
	must(t, err)
	g.target.Authorities = bundle
	g.expectResult("the old certificate with the new bundle", g.connectAs(reader), "")
	g.renewCertificate()
	g.expectResult("the new certificate with the old bundle", withOldBundle, "")

	must(t, os.Remove(g.pathOf("both.pem")))
	g.expectResult("after the agent has removed the certificate", g.connectAs(reader), "")
	g.target.Now = g.target.Now.Add(time.Hour)
	g.expectResult("after its expiry", g.connectAs(reader), "has expired")
	g.target.AllowExpiredUnsafe = true
	g.expectResult("with the expiry accepted", g.connectAs(reader), "")
	g.target.Policy = "acme/shop"
	g.expectResult("with the expiry accepted, but another policy", g.connectAs(reader), "and not acme/shop")
}

func TestStalledAndSilentClientsBlockNobody(t *testing.T) {
	g := startGuest(t)
	g.appendToJournal(time.Now(), slices.Repeat([][]string{makeOutput("web", strings.Repeat("x", 32<<10))}, 16)...)
	for i := range 2 * unauthenticatedBounds.Conns {
		conn, err := net.Dial("tcp", g.target.Address)
		must(t, err)
		defer conn.Close()
		if i%4 == 0 {
			_, _ = io.WriteString(conn, "GET /v1/logs HTTP/1.0\r\n\r\n") // the server may have closed the connection
		}
	}
	for range maxRequests - 1 {
		g.startStalledReader()
	}
	g.appendToJournal(time.Now(), makeOutput("db", "still logging"))
	got, err := g.readLogs(g.connectAs(reader), logapi.Query{Tail: 1})
	must(t, err)
	if !slices.Equal(got, []string{"db|still logging"}) {
		t.Errorf("beside stalled readers: got %.40q, want the new entry", got)
	}
	g.startStalledReader()
	g.expectResult("one reader too many", g.connectAs(reader), "serves 8 requests already")
}

// startStalledReader follows the logs, and stops reading after the first entry.
func (g *testGuest) startStalledReader() {
	client := g.connectAs(reader)
	stalled := make(chan error, 2)
	var running sync.WaitGroup
	g.t.Cleanup(running.Wait)
	running.Go(func() {
		stalled <- client.Logs(g.t.Context(), logapi.Query{Tail: logapi.AllEntries, Follow: true}, func(logapi.Entry) error {
			stalled <- nil
			<-g.t.Context().Done()
			return g.t.Context().Err()
		})
	})
	must(g.t, <-stalled)
}
