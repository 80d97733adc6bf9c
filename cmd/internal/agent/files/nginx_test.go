//go:build linux

package files

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const nginxConfig = `daemon off; pid %[1]s/nginx.pid; error_log %[1]s/error.log;
events {}
http {
	access_log off;
	client_body_temp_path %[1]s; proxy_temp_path %[1]s; fastcgi_temp_path %[1]s; uwsgi_temp_path %[1]s; scgi_temp_path %[1]s;
	server {
		listen %[3]s ssl;
		ssl_certificate %[2]s/tls/cert.pem;
		ssl_certificate_key %[2]s/tls/key.pem;
		location / { default_type text/plain; return 200 "hello from nginx\n"; }
	}
}
`

func requireProgram(t *testing.T, name string) string {
	path, _ := exec.LookPath(name)
	sbin, _ := exec.LookPath("/usr/sbin/" + name)
	if path = cmp.Or(path, sbin); path == "" {
		t.Skipf("%s is not installed", name)
	}
	return path
}

// startNginx passes nginx a listening socket, as in a binary upgrade of nginx. It returns the port.
func startNginx(t *testing.T, home, files string) (port string) {
	listener := agenttest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	socket := agenttest.Must(listener.(*net.TCPListener).File())(t)
	defer socket.Close()
	agenttest.Must(0, os.WriteFile(home+"/nginx.conf", fmt.Appendf(nil, nginxConfig, home, files, listener.Addr()), 0o600))(t)
	nginx := exec.CommandContext(t.Context(), requireProgram(t, "nginx"), "-e", home+"/error.log", "-c", home+"/nginx.conf")
	nginx.Env, nginx.ExtraFiles, nginx.Stderr = []string{"NGINX=3;"}, []*os.File{socket}, t.Output()
	nginx.Cancel = func() error { return nginx.Process.Signal(syscall.SIGTERM) }
	agenttest.Must(0, nginx.Start())(t)
	t.Cleanup(func() { nginx.Wait() })
	// Start has made the socket blocking. After a reload, an old worker could then hang in accept, and later serve its expired certificate.
	agenttest.Must(0, syscall.SetNonblock(int(socket.Fd()), true))(t)
	_, port, _ = net.SplitHostPort(listener.Addr().String())
	return port
}

func runProgram(t *testing.T, env []string, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, requireProgram(t, name), args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func waitUntil(t *testing.T, what string, happened func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !happened(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("this did not happen: ", what)
		}
	}
}

func TestNginx(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, name := range []string{"nginx", "curl", "openssl", "chromium", "certutil"} {
		requireProgram(t, name)
	}
	cluster, home, dir := agenttest.NewCluster(t), t.TempDir(), agenttest.Memory(t)
	guest := cluster.Guest("shop", "10s")
	cluster.Put("shop", "db/password", "first")
	agenttest.Must(agenttest.Start(t, guest, NewDoor(new(renewal.Source)), "--files", dir, "--files-signal", "HUP:"+home+"/nginx.pid"))(t)
	read := func(name string) string { return string(agenttest.Must(os.ReadFile(dir + name))(t)) }
	if got := read("/secrets/db/password"); got != "first" {
		t.Fatalf("the secret is %q; want first", got)
	}
	// All clients keep this bundle, also after the recovery.
	firstCA := home + "/first-ca.pem"
	agenttest.Must(0, os.WriteFile(firstCA, []byte(read("/tls/bundle.pem")), 0o600))(t)
	port := startNginx(t, home, dir)
	url := "https://shop.acme.test:" + port
	servesTheFile := func() bool {
		out, err := runProgram(t, nil, "curl", "-sS", "--noproxy", "*", "--cacert", firstCA, "--resolve", "shop.acme.test:"+port+":127.0.0.1", "-w", "%{certs}", url)
		if err != nil || !strings.HasPrefix(out, "hello from nginx") {
			t.Fatalf("curl: %v: %s", err, out)
		}
		leaf, _, _ := strings.Cut(read("/tls/cert.pem"), "-----END")
		return strings.Contains(out, leaf)
	}
	report := func(when string) {
		pair := agenttest.Must(tls.X509KeyPair([]byte(read("/tls/both.pem")), []byte(read("/tls/both.pem"))))(t)
		t.Logf("%s, curl gets serial number %x of %q", when, pair.Leaf.SerialNumber, pair.Leaf.Issuer.CommonName)
	}
	waitUntil(t, "nginx serves the file", servesTheFile)
	report("at the start")

	cluster.SetLifetime("shop", "1h") // for a recovery and a browser on a busy machine
	first := read("/tls/cert.pem")
	waitUntil(t, "nginx serves a renewed certificate", func() bool { return read("/tls/cert.pem") != first && servesTheFile() })
	report("after a renewal")

	cluster.Recover()
	cluster.Put("shop", "db/password", "second")
	waitUntil(t, "nginx serves a certificate of the new CA", func() bool { return strings.Count(read("/tls/bundle.pem"), "BEGIN") == 2 && servesTheFile() })
	report("after a recovery")
	waitUntil(t, "the secret changes", func() bool { return read("/secrets/db/password") == "second" })
	for _, bundle := range []string{dir + "/tls/bundle.pem", firstCA} {
		chain := dir + "/tls/cert.pem"
		out, err := runProgram(t, nil, "openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-verify_hostname", "shop.acme.test", "-CAfile", bundle, "-untrusted", chain, chain)
		t.Logf("openssl verify with %s: %s", bundle, out)
		if err != nil {
			t.Error(err)
		}
	}
	checkChromium(t, url, firstCA)
}

// checkChromium opens a page twice: without the CA, and with the CA in the user's certificate store.
func checkChromium(t *testing.T, url, ca string) {
	home := t.TempDir()
	shows := func() bool {
		out, _ := runProgram(t, []string{"HOME=" + home, "XDG_CONFIG_HOME=" + home, "XDG_DATA_HOME=" + home}, "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server",
			"--disable-background-networking", "--host-resolver-rules=MAP shop.acme.test 127.0.0.1, MAP * ~NOTFOUND", "--dump-dom", url)
		if !strings.Contains(out, "hello from nginx") && !strings.Contains(out, "ERR_CERT_AUTHORITY_INVALID") {
			t.Fatalf("Chromium: %.2000s", out)
		}
		return strings.Contains(out, "hello from nginx")
	}
	agenttest.Must(0, os.MkdirAll(home+"/.pki/nssdb", 0o700))(t)
	if shows() {
		t.Error("Chromium shows the page without the CA")
	}
	if out, err := runProgram(t, nil, "certutil", "-d", "sql:"+home+"/.pki/nssdb", "-A", "-t", "C,,", "-n", "claviger", "-i", ca); err != nil {
		t.Fatalf("certutil: %v: %s", err, out)
	}
	if !shows() {
		t.Fatal("Chromium refuses the certificate")
	}
	t.Log("Chromium shows the page only with the cluster's first CA in its store")
}
