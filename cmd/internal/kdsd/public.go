package kdsd

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// resolvePublic validates the optional addresses listen.ego and listen.public, and the public section. It makes the
// paths in that section absolute.
func (c *Config) resolvePublic(dir string) error {
	for _, a := range []struct{ key, value string }{{"listen.ego", c.Listen.EGo}, {"listen.public", c.Listen.Public}} {
		if a.value == "" {
			continue
		}
		if err := daemon.Address(a.key, a.value); err != nil {
			return err
		}
	}
	p := &c.Public
	hasCertificate := p.Certificate != ""
	hasKey := p.Key != ""
	switch {
	case hasCertificate != hasKey:
		return fmt.Errorf("%w: public.certificate and public.key must be set together", daemon.ErrConfig)
	case hasCertificate && c.Listen.Public == "":
		return fmt.Errorf("%w: public has a certificate, and there is no listen.public to use it", daemon.ErrConfig)
	case !hasCertificate && c.Listen.Public != "" && !isLoopbackAddress(c.Listen.Public):
		return fmt.Errorf("%w: listen.public %s is reachable from other machines and has no certificate: write public: {certificate: FILE, key: FILE}, "+
			"or listen on 127.0.0.1 behind a proxy that has one", daemon.ErrConfig, c.Listen.Public)
	}
	p.Certificate = cli.Below(dir, p.Certificate)
	p.Key = cli.Below(dir, p.Key)
	return nil
}

// isLoopbackAddress reports whether a host:port can be reached only from this machine.
func isLoopbackAddress(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || (err == nil && ip.Unmap().IsLoopback())
}

// openCertificate returns the certificate of listen.public, or nil if none is configured. Missing files are only logged.
func (c *Config) openCertificate(log *slog.Logger) *daemon.Certificate {
	if c.Public.Certificate == "" {
		return nil
	}
	certificate, err := daemon.OpenCertificate(c.Public.Certificate, c.Public.Key, log)
	if err != nil {
		log.Error("THE CERTIFICATE IS MISSING: listen.public accepts no connections until public.certificate and public.key exist; the node keeps running",
			"reason", err)
	}
	return certificate
}

// reportCertificateExpiry registers metrics for the expiry of the PCCS authorities and of the public certificate. It
// returns a function that lists the same expiry times for the console.
func (c *Config) reportCertificateExpiry(public *daemon.Certificate, metrics prometheus.Registerer) func() []api.CertificateEnd {
	pccs := c.Collateral.AuthoritiesEnd()
	if !pccs.IsZero() {
		registerExpiryGauge(metrics, api.CertificatePCCS, func() time.Time { return pccs })
	}
	if public != nil {
		registerExpiryGauge(metrics, api.CertificatePublic, public.End)
	}
	return func() (all []api.CertificateEnd) {
		if !pccs.IsZero() {
			all = append(all, api.CertificateEnd{Use: api.CertificatePCCS, Until: pccs})
		}
		if public != nil {
			all = append(all, api.CertificateEnd{Use: api.CertificatePublic, Until: public.LastEnd()})
		}
		return all
	}
}

// publicRetryDelay is the time between two attempts to serve the public API.
const publicRetryDelay = 10 * time.Second

// servePublic serves the public API in the background, if listen.public is set. A missing certificate or a busy port
// must not cost the cluster a voter, so the node keeps running and servePublic retries. The returned function stops the
// server and waits for it.
func (c *Config) servePublic(ctx context.Context, h http.Handler, certificate *daemon.Certificate, log *slog.Logger) (stop func()) {
	if c.Listen.Public == "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			err := c.listenAndServePublic(ctx, h, certificate, log)
			if ctx.Err() != nil {
				return
			}
			log.Error("the public API is unavailable; the node keeps running and will retry", "address", c.Listen.Public, "reason", err, "in", publicRetryDelay)
			_ = pause.For(ctx, publicRetryDelay)
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

func (c *Config) listenAndServePublic(ctx context.Context, h http.Handler, certificate *daemon.Certificate, log *slog.Logger) error {
	l, err := net.Listen("tcp", c.Listen.Public)
	if err != nil {
		return err
	}
	log.Info("serving the public API", "address", l.Addr().String(), "tls", certificate != nil)
	return daemon.ServePublic(ctx, l, h, certificate, log)
}

// registerExpiryGauge registers a gauge of the seconds until a certificate expires, labeled with the certificate's use.
// The gauge is 0 while the certificate is missing.
func registerExpiryGauge(r prometheus.Registerer, use string, end func() time.Time) {
	r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "claviger_certificate_left_seconds",
		Help:        "Seconds until a certificate expires; 0 if it is missing.",
		ConstLabels: prometheus.Labels{"use": use},
	}, func() float64 {
		if at := end(); !at.IsZero() {
			return time.Until(at).Seconds()
		}
		return 0
	}))
}
