//go:build linux

package guest

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
)

// checkBinding refuses a disk whose key the host might also have, and another disk of the same guest.
func TestCheckBinding(t *testing.T) {
	t.Parallel()
	k := &session{clusterID: api.ID{1}, image: "TD:aa RTMR1:bb RTMR2:cc SEC:STALE", policy: "POLICY:ours"}
	good := luks.Binding{ClusterID: api.ID{1}, Constraint: k.policy, Name: "disk/data", Purpose: diskPurpose, Version: api.Version{Generation: 1, Counter: 1}}
	if err := k.checkBinding(&good, "/dev/vdb", "disk/data"); err != nil {
		t.Error(err)
	}
	for name, change := range map[string]func(*luks.Binding){
		"another policy":           func(b *luks.Binding) { b.Constraint = "POLICY:theirs" },
		"only this image":          func(b *luks.Binding) { b.Constraint = k.image },
		"another image":            func(b *luks.Binding) { b.Constraint = "TD:aa RTMR1:bb RTMR2:dd SEC:STALE" },
		"an alternative":           func(b *luks.Binding) { b.Constraint = k.image + " TD:ee RTMR1:ff RTMR2:00" },
		"no constraint":            func(b *luks.Binding) { b.Constraint = "" },
		"another cluster":          func(b *luks.Binding) { b.ClusterID = api.ID{2} },
		"another disk":             func(b *luks.Binding) { b.Name = "disk/logs" },
		"a key of another purpose": func(b *luks.Binding) { b.Purpose = "raw/16" },
		"any version":              func(b *luks.Binding) { b.Version = api.Version{} },
		"not finished":             func(b *luks.Binding) { b.Unfinished = true },
	} {
		b := good
		change(&b)
		if err := k.checkBinding(&b, "/dev/vdb", "disk/data"); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	other := good
	other.Constraint = "TD:aa RTMR1:bb RTMR2:dd SEC:STALE"
	err := k.checkBinding(&other, "/dev/vdb", "disk/data")
	if e, ok := errors.AsType[*OtherPolicyError](err); !ok || e.Disk != other.Constraint || !strings.Contains(err.Error(), "RTMR2") || strings.Contains(err.Error(), "RTMR1 (") {
		t.Errorf("check a disk of another image: %v, want an OtherPolicyError that names RTMR2 as the difference", err)
	}
}

// Without permission to mount, the command runs the program as a child. It delivers the keys, forwards signals and the exit code,
// and removes the keys afterwards.
func TestRunAsChild(t *testing.T) {
	if _, err := makeMemoryDir(); err != nil {
		t.Skipf("SKIPPED: %v", err)
	}
	where := filepath.Join(t.TempDir(), "where")
	d := &delivery{program: "/bin/sh", env: []string{"PATH=" + os.Getenv("PATH"), "WHERE=" + where}, files: map[string][]byte{"db.key": []byte("secret")},
		args: []string{"sh", "-c", `[ "$(cat $CLAVIGER_KEYS/db.key)" = secret ] && echo "$CREDENTIALS_DIRECTORY" >$WHERE && exit 7`}}
	if err := d.runAsChild(); !errors.Is(err, cli.Ended(7)) {
		t.Errorf("%v, want exit code 7", err)
	}
	dir, err := os.ReadFile(where)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(strings.TrimSpace(string(dir))); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the keys are still there: %v", err)
	}
	d.files = map[string][]byte{}
	d.args = []string{"sh", "-c", `trap 'exit 3' USR1; kill -USR1 $PPID; while :; do sleep 0.01; done`}
	if err := d.runAsChild(); !errors.Is(err, cli.Ended(3)) {
		t.Errorf("%v, want the signal to reach the program", err)
	}
	if os.Geteuid() == 0 { // in a container without the right to mount
		d.user = &account{uid: 4, gid: 5, groups: []uint32{5, 6}}
		d.args = []string{"sh", "-c", `[ "$(id -u) $(id -G)" = "4 5 6" ]`}
		if err := d.runAsChild(); err != nil {
			t.Errorf("the program runs as somebody else: %v", err)
		}
		d.user = nil
	}
	d.args = []string{"sh", "-c", `kill -KILL $$`}
	if err := d.runAsChild(); !errors.Is(err, cli.Ended(128+int(syscall.SIGKILL))) {
		t.Errorf("%v, want 137", err)
	}
}

// requestCredential asks for a credential as systemd does.
func requestCredential(t *testing.T, socket, from string) *net.UnixConn {
	t.Helper()
	var name *net.UnixAddr
	if from != "" {
		name = &net.UnixAddr{Name: "@" + rand.Text() + from, Net: "unix"}
	}
	conn, err := net.DialUnix("unix", name, &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	return conn
}

// readCredential returns the credential that a service would get, or an error where systemd would fail the service.
func readCredential(conn *net.UnixConn) (string, error) {
	defer conn.Close()
	const most = 1 << 20 // CREDENTIAL_SIZE_MAX
	got, err := io.ReadAll(io.LimitReader(conn, most+1))
	if len(got) > most {
		return "", errors.New("credential is too large")
	}
	return string(got), err
}

// startCredentialServer answers requests on a socket, until stop.
func startCredentialServer(t *testing.T, get func(context.Context, keySpec) ([]byte, error)) (socket string, stop func()) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "s")
	l, _, err := credentialsSocket(&cli.Streams{}, socket)
	if err != nil {
		t.Fatal(err)
	}
	given, err := parseKeySpecs("--key", "raw", []string{"db=db.key"})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- (&credentialServer{keys: given, log: slog.New(slog.DiscardHandler), getKey: get}).serve(ctx, l)
	}()
	return socket, func() {
		t.Helper()
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

// systemd names its end of the connection after the service and the credential. A service starts with its key or not at all.
func TestCredentials(t *testing.T) {
	t.Parallel()
	var asked atomic.Int32
	socket, stop := startCredentialServer(t, func(_ context.Context, w keySpec) ([]byte, error) {
		if asked.Add(1) > 1 {
			return nil, errors.New("the host has cut the network")
		}
		return []byte("secret of " + w.name), nil
	})
	if at, err := os.Stat(socket); err != nil || at.Mode().Perm() != 0o600 {
		t.Errorf("others may connect: %v, %v", at, err)
	}
	if got, err := readCredential(requestCredential(t, socket, "/unit/app.service/db.key")); got != "secret of db" {
		t.Errorf("the service gets %q, %v; want secret of db", got, err)
	}
	for _, from := range []string{"/unit/app.service/db.key", "/unit/app.service/dbkey", "/unit/app.service", "/user/app.service/db.key", ""} {
		if got, err := readCredential(requestCredential(t, socket, from)); err == nil {
			t.Errorf("%q: the service starts with %q", from, got)
		}
	}
	stop()
	if n := asked.Load(); n != 2 {
		t.Errorf("%d keys were asked for, want 2", n)
	}
}

// A service that waits for its key when the command is stopped does not start without one.
func TestStoppingCredentialsRefusesWaitingServices(t *testing.T) {
	t.Parallel()
	asked := make(chan bool)
	socket, stop := startCredentialServer(t, func(ctx context.Context, _ keySpec) ([]byte, error) {
		asked <- true
		<-ctx.Done()
		return nil, ctx.Err()
	})
	started := make(chan error)
	go func() {
		_, err := readCredential(requestCredential(t, socket, "/unit/app.service/db.key"))
		started <- err
	}()
	<-asked
	stop()
	if err := <-started; err == nil {
		t.Error("the service starts with an empty key")
	}
}

// systemd keeps a copy of a waiting service's connection. If this process is killed, the service therefore does not start with an
// empty credential.
func TestCredentialConnectionIsStoredInSystemd(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	l, _, err := credentialsSocket(&cli.Streams{}, filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	waiting := requestCredential(t, filepath.Join(dir, "s"), "/unit/app.service/db.key")
	conn, err := l.AcceptUnix()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(storeInSystemd(conn, systemd.LocalAddr().String()), conn.Close()); err != nil { // as when the process is killed
		t.Fatal(err)
	}
	text, rights := make([]byte, 100), make([]byte, 100)
	n, m, _, _, err := systemd.ReadMsgUnix(text, rights)
	if err != nil || !strings.HasPrefix(string(text[:n]), "FDSTORE=1\n") {
		t.Fatalf("systemd received %q, %v; want FDSTORE=1", text[:n], err)
	}
	messages, err := syscall.ParseSocketControlMessage(rights[:m])
	if err != nil {
		t.Fatal(err)
	}
	fds, err := syscall.ParseUnixRights(&messages[0])
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fds[0]), "kept")
	next, err := net.FileConn(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	go (&credentialServer{log: slog.New(slog.DiscardHandler)}).handleConnection(next.(*net.UnixConn), func(string) error { return errKilled })
	if got, err := readCredential(waiting); err == nil {
		t.Errorf("the service starts with %q", got)
	}
}

// sourceWithoutQuotes is a Source that fails to open, while a service is already waiting for its credential.
type sourceWithoutQuotes struct {
	waiting chan *net.UnixConn
	ask     func() *net.UnixConn
}

func (sourceWithoutQuotes) Register(*cobra.Command) {}
func (n sourceWithoutQuotes) Open(context.Context) (*platform.Place, string, error) {
	n.waiting <- n.ask()
	return nil, "", errors.New("the kernel makes no quotes")
}

// If the command cannot start, it refuses the waiting services, which would otherwise get no answer.
func TestCredentialsWithoutQuotes(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "s")
	waiting := make(chan *net.UnixConn)
	cmd := CredentialsCommand(&cli.Streams{Out: io.Discard, Err: io.Discard}, func() Source {
		return sourceWithoutQuotes{waiting, func() *net.UnixConn { return requestCredential(t, socket, "/unit/app.service/db.key") }}
	})
	cmd.SetArgs([]string{"--key", "db=db.key", "--socket", socket})
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	ended := make(chan error)
	go func() { ended <- cmd.ExecuteContext(t.Context()) }()
	if got, err := readCredential(<-waiting); err == nil {
		t.Errorf("the service starts with %q", got)
	}
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "no quotes") {
		t.Errorf("the command ends with %v; want the error about quotes", err)
	}
}

func TestParseKeySpecs(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"", "=", "db", "db=", "=x", "db=x,y", "db=x,purpose=", "db=x,format=xml", "db=x,purpose=aes-256,format=pem"} {
		if _, err := parseKeySpecs("--key", "raw", []string{value}); err == nil {
			t.Errorf("%q: accepted", value)
		}
	}
	if _, err := parseKeySpecs("--key", "raw", make([]string, maxKeys+1)); err == nil {
		t.Error("any number of keys is accepted")
	}
	for _, place := range []string{"a/b", "/a", "..", ".", strings.Repeat("x", 256)} {
		if err := checkFileNames("--key", []string{place}); err == nil {
			t.Errorf("%q: accepted", place)
		}
	}
}

// An SEV-SNP guest does not know its own image constraint, so the error must not claim that the disk belongs to another image.
func TestOtherPolicyErrorWhenTheImageIsUnknown(t *testing.T) {
	t.Parallel()
	e := &OtherPolicyError{Device: "/dev/vdb", Disk: "SNP:a1 KERNEL_HASHES SEC:STALE", Guest: "POLICY:b2"}
	if text := e.Error(); strings.Contains(text, "not this one") || !strings.Contains(text, e.Disk) || !strings.Contains(text, e.Guest) {
		t.Errorf("the error is %q, want both constraints and no claim about the image", text)
	}
}
