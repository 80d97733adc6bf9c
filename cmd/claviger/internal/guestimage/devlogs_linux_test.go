package guestimage

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/logserver"
	"github.com/claviger/claviger/enclave/sim"
)

func TestLogsWithoutFlagsAndWithoutTheCluster(t *testing.T) {
	enterDevFolder(t)
	cluster := startNewCluster(t)
	stopCluster := sync.OnceFunc(func() { cluster.Close() })
	defer stopCluster()
	u := upFlags{folder: folder{s: &cli.Streams{Err: io.Discard}, development: true}, name: "notes", imageVersion: "1"}
	must(t, u.load(t.Context(), nil))
	must(t, u.prepareCluster(t.Context()))
	must(t, u.addDevLogReader())
	must(t, os.MkdirAll(u.out, 0o755))
	writeGuestCertificate(t, &u)
	port := startLogServer(t, u.application())
	_, err := u.forwardLogPort([]forward{{port, container.LogPort, "tcp"}})
	must(t, err)

	expectOutput := func(line, want string) {
		t.Helper()
		_, stdout, stderr := clitest.Program(Command).Output(t, nil, strings.Fields(line)...)
		if !strings.Contains(stdout, want) {
			t.Errorf("%s printed %q and %q, want %q", line, stdout, stderr, want)
		}
	}
	expectOutput("guest ps", "web      failed  2")
	expectOutput("guest logs web", "web | no such table\n")
	expectOutput("guest logs --json", `"source":"web","text":"no such table"`)
	stopCluster()
	expectOutput(fmt.Sprint("guest logs --ca ca.pem --policy dev/notes --address 127.0.0.1:", port, devApprover), "web | no such table\n")
}

// writeGuestCertificate obtains both.pem and ca.pem as the guest's agent would.
func writeGuestCertificate(t *testing.T, u *upFlags) {
	cluster, err := u.findDevCluster()
	must(t, err)
	constraint := "dev/notes"
	must(t, cluster.ResolvePolicyName(t.Context(), &constraint))
	target, err := cluster.Open()
	must(t, err)
	guest := connect.ImageFlags{Machine: devMachine, Kind: "tdx", Image: sim.Image{Name: u.name, Version: u.imageVersion}}
	tee, err := guest.Launch(target)
	must(t, err)
	client, err := target.Client(tee)
	must(t, err)
	defer client.Close()
	issued, err := svid.Get(t.Context(), client, constraint)
	must(t, err)
	clitest.Write(t, "both.pem", string(issued.KeyPEM())+string(issued.ChainPEM()))
	clitest.Write(t, "ca.pem", string(issued.BundlePEM()))
}

func startLogServer(t *testing.T, app *container.Application) (port uint16) {
	outputs := map[string]string{
		"systemctl":  "Id=container-web.service\nActiveState=failed\nNRestarts=2",
		"journalctl": `{"_SYSTEMD_UNIT": "container-web.service", "_TRANSPORT": "stdout", "MESSAGE": "no such table"}`,
	}
	config := logserver.Config{Application: app, CertificateFile: "both.pem", ConditionsDir: ".", Log: slog.New(slog.DiscardHandler)}
	config.Command = func(ctx context.Context, program string, _ ...string) *exec.Cmd {
		return exec.CommandContext(ctx, "/bin/echo", outputs[program])
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	ended := make(chan error)
	go func() { ended <- logserver.Serve(t.Context(), listener, config) }()
	t.Cleanup(func() { must(t, <-ended) })
	return listener.Addr().(*net.TCPAddr).AddrPort().Port()
}
