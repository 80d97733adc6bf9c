package kdsd

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/threads"
)

// The public listener needs a certificate, unless it is on loopback behind a proxy. Older configurations without that listener stay
// valid.
func TestPublicAddress(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		ego, public, certificate, key string
		want                          string // part of the error; empty if the configuration is valid
	}{
		"none, as before":           {},
		"a certificate":             {public: "0.0.0.0:443", certificate: "c.pem", key: "/etc/k.pem"},
		"behind a proxy":            {public: "127.0.0.1:8080"},
		"behind a proxy, IPv6":      {public: "[::1]:8080"},
		"for EGo":                   {ego: "0.0.0.0:7203"},
		"open to all, without one":  {public: ":8080", want: "certificate"},
		"a name, without one":       {public: "kds.example:8080", want: "certificate"},
		"half of a pair":            {public: "0.0.0.0:443", certificate: "c.pem", want: "must be set together"},
		"a certificate for nothing": {certificate: "c.pem", key: "k.pem", want: "no listen.public"},
		"no port":                   {public: "127.0.0.1", want: "listen.public"},
		"no port for EGo":           {ego: "127.0.0.1", want: "listen.ego"},
	} {
		c := configListeningOn("10.0.0.1:7101", "10.0.0.1:7201")
		c.Listen.EGo, c.Listen.Public, c.Public.Certificate, c.Public.Key = tc.ego, tc.public, tc.certificate, tc.key
		err := c.Resolve("/x")
		if tc.want == "" && err != nil {
			t.Errorf("%s: Resolve: %v, want success", name, err)
		}
		if tc.want != "" && (!errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: Resolve: %v, want ErrConfig with %q", name, err, tc.want)
		}
		if tc.certificate == "c.pem" && err == nil && (c.Public.Certificate != "/x/c.pem" || c.Public.Key != "/etc/k.pem") {
			t.Errorf("%s: files %q; want /x/c.pem and /etc/k.pem", name, c.Public)
		}
	}
}

// An occupied public port or a missing certificate does not stop the node, so the cluster does not lose a voter.
func TestPublicServerFailureDoesNotBlockTheNode(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	c := configListeningOn("10.0.0.1:7101", "10.0.0.1:7201")
	c.Listen.Public, c.Public.Certificate, c.Public.Key = taken.Addr().String(), "none.pem", "none.key"
	log, metrics := make(logChannel, 8), prometheus.NewRegistry()
	logger := slog.New(slog.NewTextHandler(log, nil))
	certificate := c.openCertificate(logger)
	if ends := c.reportCertificateExpiry(certificate, metrics)(); len(ends) != 1 || ends[0].Use != "public" || !ends[0].Until.IsZero() {
		t.Errorf("the node reports %+v; want one public certificate without an expiry", ends)
	}
	stop := c.servePublic(t.Context(), http.NotFoundHandler(), certificate, logger)
	for _, want := range []string{"THE CERTIFICATE IS MISSING", "the node keeps running and will retry"} {
		if line := <-log; !strings.Contains(line, want) {
			t.Errorf("%s; want %q", line, want)
		}
	}
	stop()
	if shown, err := metrics.Gather(); err != nil || len(shown) != 1 || shown[0].GetName() != "claviger_certificate_left_seconds" || shown[0].Metric[0].GetGauge().GetValue() != 0 {
		t.Errorf("the missing certificate does not show: %v, %v", shown, err)
	}
}

// Every client requests the cluster's description, which includes the certificates' expiry. That report must not block on a hanging
// disk.
func TestCertificatesAreReportedWithoutTheDisk(t *testing.T) {
	c := configListeningOn("10.0.0.1:7101", "10.0.0.1:7201")
	c.Public.Certificate, c.Public.Key = "none.pem", "none.key"
	report := c.reportCertificateExpiry(c.openCertificate(slog.New(slog.DiscardHandler)), prometheus.NewRegistry())
	hangs := make(chan struct{})
	for range threads.Holding {
		go threads.HoldFor(func() error { hangs <- struct{}{}; <-t.Context().Done(); return nil })
		<-hangs
	}
	reported := make(chan int, 1)
	go func() { reported <- len(report()) }()
	select {
	case n := <-reported:
		if n != 1 {
			t.Errorf("the report has %d certificates, want 1", n)
		}
	case <-time.After(30 * time.Second):
		t.Error("the report waits for the disk")
	}
}

// logChannel sends each log line to a channel, so that a test can wait for it.
type logChannel chan string

func (l logChannel) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}
