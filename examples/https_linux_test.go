package examples

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// acmeSite runs the configuration of examples/https on loopback, with Pebble in place of Let's Encrypt.
type acmeSite struct {
	t                                   *testing.T
	ctx                                 context.Context
	dir                                 string
	acmePort, managementPort, httpsPort int
	roots                               *x509.CertPool
}

func TestHTTPSExampleObtainsAndKeepsItsCertificate(t *testing.T) {
	testtier.Long(t)
	for _, program := range []string{"caddy", "pebble"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	port := harness.Ports(t, 0, 1, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	s := &acmeSite{t: t, ctx: ctx, dir: t.TempDir(), acmePort: port, managementPort: port + 1, httpsPort: port + 2, roots: x509.NewCertPool()}
	s.writeCaddyfile()
	stopPebble := s.startPebble()
	stopCaddy := s.startProgram("caddy", "run")

	record, err := exec.CommandContext(ctx, "sh", "https/proxy/print-caa.sh", s.dir).Output()
	failOnError(t, err)
	wantRecord := fmt.Sprintf(`^CAA 0 issue "letsencrypt.org; accounturi=https://127.0.0.1:%d/my-account/\w+"\n$`, s.acmePort)
	if !regexp.MustCompile(wantRecord).Match(record) {
		t.Errorf("print-caa.sh printed %q, want %s", record, wantRecord)
	}
	if page := s.fetchWhenReady("notes.acme.example", s.httpsPort, "/"); page != "from web" {
		t.Errorf("with a new certificate: the page is %q, want that of the service web", page)
	}

	stopCaddy()
	stopPebble()
	s.startProgram("caddy", "run")
	if page := s.fetchWhenReady("notes.acme.example", s.httpsPort, "/"); page != "from web" {
		t.Errorf("after a restart without the CA: the page is %q, want that of the service web", page)
	}
}

func (s *acmeSite) writeFile(name string, content []byte) {
	failOnError(s.t, os.WriteFile(filepath.Join(s.dir, name), content, 0o600))
}

// writeCaddyfile changes only the addresses of the example.
func (s *acmeSite) writeCaddyfile() {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "from web") }))
	s.t.Cleanup(web.Close)
	example, err := os.ReadFile("https/proxy/Caddyfile")
	failOnError(s.t, err)
	localCA := fmt.Sprintf("https://127.0.0.1:%d/dir", s.acmePort)
	local := strings.NewReplacer(
		"https://acme-v02.api.letsencrypt.org/directory", localCA,
		"admin off", fmt.Sprint("admin off\n\tdefault_bind 127.0.0.1\n\thttps_port ", s.httpsPort),
		"disable_http_challenge", fmt.Sprint("disable_http_challenge\n\t\t\talt_tlsalpn_port ", s.httpsPort),
		"web:80", web.Listener.Addr().String(),
	).Replace(string(example))
	if strings.Count(local, localCA) != 2 {
		s.t.Fatalf("dir and test_dir must both be replaced, or Caddy would contact a real CA:\n%s", local)
	}
	s.writeFile("Caddyfile", []byte(local))
}

func (s *acmeSite) startPebble() (stop func()) {
	template := httptest.NewTLSServer(nil) // only for its certificate, which names 127.0.0.1
	template.Close()
	key, err := x509.MarshalPKCS8PrivateKey(template.TLS.Certificates[0].PrivateKey)
	failOnError(s.t, err)
	s.roots.AddCert(template.Certificate())
	s.writeFile("key.pem", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	s.writeFile("cert.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: template.Certificate().Raw}))
	s.writeFile("pebble.json", fmt.Appendf(nil, `{"pebble": {"listenAddress": "127.0.0.1:%d", "managementListenAddress": "127.0.0.1:%d",
		"tlsPort": %d, "certificate": "cert.pem", "privateKey": "key.pem"}}`, s.acmePort, s.managementPort, s.httpsPort))
	stop = s.startProgram("pebble", "-config", "pebble.json", "-dnsserver", serveLoopbackDNS(s.t))
	s.fetchWhenReady("127.0.0.1", s.acmePort, "/dir")
	s.roots.AppendCertsFromPEM([]byte(s.fetchWhenReady("127.0.0.1", s.managementPort, "/roots/0")))
	return stop
}

func (s *acmeSite) startProgram(program string, args ...string) (stop func()) {
	cmd := exec.CommandContext(s.ctx, program, args...)
	cmd.Dir = s.dir
	cmd.Env = []string{"HOME=" + s.dir, "XDG_DATA_HOME=" + s.dir, "SSL_CERT_FILE=cert.pem", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"}
	return harness.Start(s.t, program, cmd).Kill
}

// fetchWhenReady returns a page, as soon as a port of loopback has a valid certificate for the name.
func (s *acmeSite) fetchWhenReady(name string, port int, path string) string {
	s.t.Helper()
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: s.roots, ServerName: name}}
	address := fmt.Sprint("127.0.0.1:", port)
	conn, err := dialer.DialContext(s.ctx, "tcp", address)
	for err != nil && pause.For(s.ctx, 100*time.Millisecond) == nil {
		conn, err = dialer.DialContext(s.ctx, "tcp", address)
	}
	failOnError(s.t, err)
	defer conn.Close()
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", path, name)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	failOnError(s.t, err)
	page, err := io.ReadAll(response.Body)
	failOnError(s.t, err)
	return string(page)
}

// serveLoopbackDNS starts a name server that resolves every name to 127.0.0.1, and returns its address.
func serveLoopbackDNS(t *testing.T) string {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	failOnError(t, err)
	t.Cleanup(func() { socket.Close() })
	go func() {
		query := make([]byte, 1500)
		for {
			n, from, err := socket.ReadFrom(query)
			if err != nil {
				return
			}
			var message dnsmessage.Message
			if message.Unpack(query[:n]) != nil || len(message.Questions) != 1 {
				continue
			}
			message.Response = true
			message.Authoritative = true
			if question := message.Questions[0]; question.Type == dnsmessage.TypeA {
				header := dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class}
				message.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}}}}
			}
			answer, _ := message.Pack() // without an answer, the validation fails
			_, _ = socket.WriteTo(answer, from)
		}
	}()
	return socket.LocalAddr().String()
}
