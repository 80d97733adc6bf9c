package loopback

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/internal/httpserver"
)

const tokenHeader = "Token"

// guardedServer answers 200 to the requests that the listener's guard admits, and 403 to all others.
func guardedServer(l *Listener) httpserver.Server {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if l.Guard.Check(r, r.Header.Get(tokenHeader)) != nil {
			w.WriteHeader(http.StatusForbidden)
		}
	}
	return httpserver.Server{Handler: http.HandlerFunc(handler), Log: slog.New(slog.DiscardHandler)}
}

// Listen accepts only a loopback IP address or a socket file, and overwrites no unrelated file with its socket or token.
func TestListenRefuses(t *testing.T) {
	dir := t.TempDir()
	precious, token := filepath.Join(dir, "owner.key"), filepath.Join(dir, "token")
	if err := os.WriteFile(precious, []byte("mine"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range [][2]string{{":0", token}, {"0.0.0.0:0", token}, {"[::]:0", token}, {"localhost:0", token}, {"unix:", token}, {"unix:@a", token}, {"unix:" + precious, token}, {"127.0.0.1:0", precious}} {
		if l, err := Listen("proxy", c[0], c[1]); err == nil {
			t.Errorf("Listen(%q) succeeded, want an error (Close: %v)", c, l.Close())
		}
	}
	if raw, err := os.ReadFile(precious); string(raw) != "mine" {
		t.Errorf("owner.key = %q, %v; want it unchanged", raw, err)
	}
}

// A listener replaces the socket and token of a killed process, but not of a running one. Both files are private, and Close removes
// them.
func TestUnixSocket(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("files have no modes")
	}
	t.Chdir(t.TempDir()) // socket paths have a length limit, so use a relative one
	killed, err := Listen("proxy", "unix:socket", "token")
	if err != nil {
		t.Fatal(err)
	}
	killed.socket.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := errors.Join(killed.socket.Close(), killed.tokenLock.Close(), os.Chmod("token", 0o644)); err != nil {
		t.Fatal(err)
	}
	l, err := Listen("proxy", "unix:socket", "token")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Listen("proxy", "unix:socket", "token"); err == nil {
		t.Error("a second proxy has taken the socket")
	}
	for _, name := range []string{"socket", "token"} {
		if at, err := os.Stat(name); err != nil || at.Mode().Perm() != 0o600 {
			t.Errorf("Stat(%s) = %v, %v; want the mode 0600", name, at, err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- l.Serve(ctx, guardedServer(l)) }()
	caller := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", "socket") }}
	for token, want := range map[string]int{l.storedToken(): 200, killed.Guard.Token: 403} {
		r, _ := http.NewRequest("POST", "http://any-name/call/f", strings.NewReader("[]"))
		r.Header.Set(tokenHeader, token)
		if response, err := caller.RoundTrip(r); err != nil || response.Body.Close() != nil || response.StatusCode != want {
			t.Errorf("request through the socket: got %v, %v; want the status %d", response, err, want)
		}
	}
	stop()
	if err := errors.Join(<-ended, l.Close()); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir("."); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

// The listener takes its port on both 127.0.0.1 and ::1. Most systems resolve localhost to ::1 first, so another user who listened
// there would receive the token.
func TestListenerTakesBothLoopbackAddresses(t *testing.T) {
	other, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		return // without IPv6, the attack is impossible
	}
	defer other.Close()
	token := filepath.Join(t.TempDir(), "token")
	if _, err := Listen("proxy", strings.Replace(other.Addr().String(), "[::1]", "127.0.0.1", 1), token); err == nil {
		t.Error("Listen succeeded although another program has the port on ::1")
	}
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		l, err := Listen("proxy", address, token)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- l.Serve(ctx, guardedServer(l)) }()
		_, port, _ := net.SplitHostPort(l.socket.Addr().String())
		for _, at := range []string{"127.0.0.1:" + port, "[::1]:" + port} {
			if thief, err := net.Listen("tcp", at); err == nil {
				t.Errorf("another program listens at %s: %v", at, thief.Close())
			}
			r, _ := http.NewRequest("POST", "http://"+at+"/call/f", strings.NewReader("[]"))
			r.Host, r.Close = "localhost:"+port, true
			r.Header.Set(tokenHeader, l.storedToken())
			if response, err := new(http.Transport).RoundTrip(r); err != nil || response.Body.Close() != nil || response.StatusCode != 200 {
				t.Errorf("request to %s: got %v, %v; want the status 200", at, response, err)
			}
		}
		stop()
		if err := errors.Join(<-ended, l.Close()); err != nil {
			t.Error(err)
		}
	}
}

func TestPortZeroSkipsPortsThatAreTakenAtTheOtherAddress(t *testing.T) {
	errTaken := errors.New("the port is taken")
	for _, c := range []struct {
		taken, wantAttempts int
		wantErr             error
	}{
		{taken: 0, wantAttempts: 1},
		{taken: 3, wantAttempts: 4},
		{taken: maxPortAttempts, wantAttempts: maxPortAttempts, wantErr: errTaken},
	} {
		var tried []string
		socket, _, err := listenTCP("127.0.0.1:0", func(addr *net.TCPAddr) (net.Listener, error) {
			tried = append(tried, addr.String())
			if len(tried) <= c.taken {
				return nil, errTaken
			}
			return nil, nil
		})
		if !errors.Is(err, c.wantErr) || len(tried) != c.wantAttempts {
			t.Fatalf("%d ports are taken: %v after %d attempts, want %v after %d", c.taken, err, len(tried), c.wantErr, c.wantAttempts)
		}
		if err != nil {
			continue
		}
		if got := socket.Addr().String(); got != tried[c.taken] {
			t.Errorf("%d ports are taken: the proxy listens at %s, want %s", c.taken, got, tried[c.taken])
		}
		_ = socket.Close()
	}
}

type watchedSocket struct {
	net.Listener
	beforeClose func()
}

func (s watchedSocket) Close() error {
	s.beforeClose()
	return s.Listener.Close()
}

func TestTokenIsRemovedBeforeThePortIsFreed(t *testing.T) {
	for _, serves := range []bool{true, false} {
		l, err := Listen("proxy", "127.0.0.1:0", filepath.Join(t.TempDir(), "token"))
		if err != nil {
			t.Fatal(err)
		}
		var closed atomic.Bool
		l.socket = watchedSocket{l.socket, func() {
			closed.Store(true)
			if l.storedToken() != "" {
				t.Error("the port is free, and callers still find a token")
			}
		}}
		ctx, stop := context.WithCancel(t.Context())
		stop()
		if serves {
			err = l.Serve(ctx, guardedServer(l))
		}
		if err := errors.Join(err, l.Close()); err != nil || !closed.Load() {
			t.Errorf("socket closed: %t, error %v; want it closed without an error", closed.Load(), err)
		}
	}
}
