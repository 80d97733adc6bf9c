//go:build linux

package benchmarks

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	distantRoundTrip      = 100 * time.Millisecond
	distantStartsPerRound = 3
	// realEvidenceSize is about the least that a node on Intel's hardware sends, before compression.
	realEvidenceSize = 21_000
)

// BenchmarkStartOverADistance times a restart of a program whose servers are a round trip of 100 ms away, over the kernel's TCP.
// "unseal-trips" is the time of claviger.Open and Unseal, in round trips, and "key-trips" that of Open and Key. "time-of-vault"
// divides the first by the time of Vault's certificate login and data key, with batch tokens. README.md describes the network.
//
//	go test ./integration/benchmarks -exec 'unshare -rn' -run - -bench StartOverADistance -benchtime 5x -v
func BenchmarkStartOverADistance(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	link := openDistantLink(b)
	vault := newDistantVault(b, link)
	program := newDistantProgram(b, link)
	rounds := metricRounds{}
	for b.Loop() {
		var unseal, key, theirs []float64
		before := link.connections.Load()
		for range distantStartsPerRound {
			unseal = append(unseal, program.timeStart(b, program.unseal))
			key = append(key, program.timeStart(b, getNumberedKey))
		}
		rounds.addValue("connections", float64(link.connections.Load()-before)/(2*distantStartsPerRound))
		for range distantStartsPerRound {
			theirs = append(theirs, vault())
		}
		rounds.addValue("unseal-trips", benchtest.Median(unseal))
		rounds.addValue("key-trips", benchtest.Median(key))
		rounds.addValue("vault-trips", benchtest.Median(theirs))
		rounds.addValue("time-of-vault", benchtest.Median(unseal)/benchtest.Median(theirs))
	}
	rounds.logSpread(b, "unseal-trips", "key-trips", "time-of-vault")
	rounds.reportMedians(b)
}

func tripsSince(t time.Time) float64 { return float64(time.Since(t)) / float64(distantRoundTrip) }

// distantProgram is a program that has sealed a blob and used a key in an earlier run.
type distantProgram struct {
	pin  string
	env  map[string]string
	blob []byte
}

func newDistantProgram(b *testing.B, link *distantLink) *distantProgram {
	cluster := startReleaseCluster(b, testcluster.New(b))
	var status api.Cluster
	if err := json.Unmarshal([]byte(cluster.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		b.Fatal(err)
	}
	if size := measureEvidence(b, cluster.leader.APIAddr, status.ClusterID); size < realEvidenceSize {
		b.Fatalf("the node's evidence has %d bytes, want at least %d as on hardware", size, realEvidenceSize)
	}
	var endpoints []string
	for _, m := range status.Members {
		endpoints = append(endpoints, link.relayTo(b, m.APIAddr))
	}
	p := &distantProgram{
		pin: cluster.Claviger("policy", "show", "ops/app", "--pin", "--sim", "world.json"),
		env: map[string]string{
			"CLAVIGER_SIM":       filepath.Join(cluster.Dir, "world.json"),
			"CLAVIGER_MACHINE":   "app",
			"CLAVIGER_ENDPOINTS": strings.Join(endpoints, ","),
		},
	}
	p.timeStart(b, func(ctx context.Context, keys *claviger.Keys) (err error) {
		p.blob, err = keys.Seal(ctx, []byte("a row"), nil)
		return err
	})
	p.timeStart(b, getNumberedKey)
	return p
}

// measureEvidence returns the size of a node's evidence in bytes, before compression.
func measureEvidence(b *testing.B, address string, cluster api.ID) (size int) {
	dialer := &ratls.Dialer{Config: &ratls.Config{
		Protocols: []string{client.Protocol},
		ClusterID: cluster,
		Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			size = len(ev.Quote) + len(ev.Collateral) + len(ev.Attachment)
			return nil, nil
		},
	}}
	_, _ = dialer.DialContext(b.Context(), "tcp", address) // fails, because Verify has no result
	b.Logf("the node's evidence has %d bytes", size)
	return size
}

// timeStart returns the round trips of Open and one call.
func (p *distantProgram) timeStart(b *testing.B, call func(context.Context, *claviger.Keys) error) float64 {
	began := time.Now()
	keys, err := workloadtest.OpenKeys(b.Context(), p.pin, "app", p.env)
	if err != nil {
		b.Fatal(err)
	}
	defer keys.Close()
	if err := call(b.Context(), keys); err != nil {
		b.Fatal(err)
	}
	return tripsSince(began)
}

func (p *distantProgram) unseal(ctx context.Context, keys *claviger.Keys) error {
	_, err := keys.Unseal(ctx, p.blob, nil)
	return err
}

func getNumberedKey(ctx context.Context, keys *claviger.Keys) error {
	_, err := keys.Key(ctx, "db", 1)
	return err
}

// newDistantVault returns a function that connects to Vault's leader, logs in, gets a data key, and returns the round trips of that.
func newDistantVault(b *testing.B, link *distantLink) func() float64 {
	v := vaulttest.Start(b, func(address string) string { return address })
	certificate := v.EnableCertificateLogin(b, "batch")
	far := v.At("https://" + link.relayTo(b, strings.TrimPrefix(v.URL, "https://")))
	return func() float64 {
		began := time.Now()
		config := &tls.Config{RootCAs: v.Roots, ServerName: "127.0.0.1", Certificates: []tls.Certificate{certificate}}
		c := &http.Client{Transport: &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}}
		defer c.CloseIdleConnections()
		var login struct {
			Auth struct {
				Token string `json:"client_token"`
			}
		}
		if err := far.Send(c, "POST", "auth/batch/login", "", map[string]any{"name": "app"}, &login); err != nil {
			b.Fatal(err)
		}
		if err := far.Send(c, "POST", "transit/datakey/plaintext/app", login.Auth.Token, map[string]any{"bits": 256}, nil); err != nil {
			b.Fatal(err)
		}
		return tripsSince(began)
	}
}

// distantLink is a TUN device that returns each packet after half a round trip, with its addresses swapped. So a connection to
// farHost arrives at nearHost, and both of its ends are the kernel's TCP.
type distantLink struct{ connections atomic.Int64 }

const nearHost, farHost = "10.9.0.1", "10.9.0.2"

// openDistantLink skips the benchmark unless it runs in a new network namespace, because it changes the network's settings.
func openDistantLink(b *testing.B) *distantLink {
	interfaces, err := net.Interfaces()
	if err != nil {
		b.Fatal(err)
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 {
			b.Skip("SKIPPED: it needs a new network namespace; add -exec 'unshare -rn'")
		}
	}
	device := openTUN(b, "distant")
	runIP := func(args string) {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			b.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	runIP("link set lo up")
	b.Cleanup(func() { runIP("link set lo down") })
	runIP("address add " + nearHost + "/24 dev distant")
	runIP("link set distant up mtu 1500")
	runIP("route change 10.9.0.0/24 dev distant congctl cubic initcwnd 10")
	// Otherwise a connection would learn from the previous one, as no new machine does.
	if err := os.WriteFile("/proc/sys/net/ipv4/tcp_no_metrics_save", []byte("1"), 0); err != nil {
		b.Fatal(err)
	}
	go reflectPackets(device)
	return new(distantLink)
}

func openTUN(b *testing.B, name string) *os.File {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		b.Skipf("SKIPPED: /dev/net/tun: %v", err)
	}
	request, err := unix.NewIfreq(name)
	if err != nil {
		b.Fatal(err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		b.Fatal(err)
	}
	device := os.NewFile(uintptr(fd), name)
	b.Cleanup(func() { device.Close() })
	return device
}

// reflectPackets runs until the device is closed.
func reflectPackets(device *os.File) {
	type packet struct {
		data []byte
		due  time.Time
	}
	underWay := make(chan packet, 1024)
	defer close(underWay)
	go func() {
		for p := range underWay {
			time.Sleep(time.Until(p.due))
			_, _ = device.Write(p.data) // TCP repeats a lost packet
		}
	}()
	for {
		data := make([]byte, 1500)
		n, err := device.Read(data)
		if err != nil {
			return
		}
		if isIPv4 := data[0]>>4 == 4; isIPv4 { // swapping the addresses changes no checksum
			source := [4]byte(data[12:16])
			copy(data[12:16], data[16:20])
			copy(data[16:20], source[:])
			underWay <- packet{data[:n], time.Now().Add(distantRoundTrip / 2)}
		}
	}
}

// relayTo returns the address at which a server on the loopback interface is a round trip away.
func (l *distantLink) relayTo(b *testing.B, server string) string {
	listener, err := net.Listen("tcp", nearHost+":0")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			l.connections.Add(1)
			go relayConn(conn, server)
		}
	}()
	return strings.Replace(listener.Addr().String(), nearHost, farHost, 1)
}

func relayConn(conn net.Conn, server string) {
	defer conn.Close()
	upstream, err := net.Dial("tcp", server)
	if err != nil {
		return
	}
	go func() {
		defer upstream.Close()
		_, _ = io.Copy(upstream, conn)
	}()
	_, _ = io.Copy(conn, upstream)
}
