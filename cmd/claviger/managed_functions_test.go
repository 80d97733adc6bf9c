package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/manage/managetest"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// runDaemonOnce runs a daemon in this process, and does not restart it after a failure.
func runDaemonOnce(t *testing.T, name string, run func(ctx context.Context, log io.Writer)) *harness.Daemon {
	daemon := harness.NewDaemon(t, name)
	daemon.Boot(func(ctx context.Context, log io.Writer) int {
		run(ctx, log)
		return 0
	})
	return daemon
}

// A function host is claimed, configured, backed up and restored through its management API.
//
// Each host begins with an empty disk. They take turns at the same ports, so the test is not parallel: a process that another test
// starts would keep a closed listener open between its fork and its exec.
func TestManagedFunctionHost(t *testing.T) {
	testtier.Long(t)
	port := harness.Ports(t, append([]int{303}, dev.SimPorts...)...)
	dir, address := t.TempDir(), fmt.Sprint("127.0.0.1:", port+303)
	world := dir + "/site/world.json"
	claviger := func(code int, text, line string) string { // @ stands for dir
		t.Helper()
		var out bytes.Buffer
		args := strings.Fields(strings.ReplaceAll(line, "@", dir+"/"))
		if got := run(t.Context(), args, []string{"HOME=" + dir, "CLAVIGER_SIM=" + world}, nil, &out, &out); got != code || !strings.Contains(out.String(), text) {
			t.Fatalf("%s: exit code %d, want %d and %q\n%s", line, got, code, text, &out)
		}
		return out.String()
	}
	claviger(0, "", fmt.Sprint("sim init @site --port ", port))
	runDaemonOnce(t, "node a", func(ctx context.Context, log io.Writer) {
		simnode.Run(ctx, []string{"--genesis", dir + "/site/a.yaml"}, nil, nil, io.Discard, log)
	})
	claviger(0, "", "cluster status --wait 1")
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, 32))
	clitest.Write(t, dir+"/site/setup.key", fmt.Sprintf("%x\n", key.Seed()))
	admin, other := managetest.NewClient(t, address, key), managetest.NewClient(t, address, nil)
	config := fmt.Sprintf("listen: {api: '127.0.0.1:%d', admin: '127.0.0.1:%d'}\ndata: data\ncluster: cluster.json\n", port+301, port+302)
	configure := func() {
		admin.Stage("", manageapi.ConfigFile, config, manageapi.ClusterFile, clitest.Read(t, dir+"/site/cluster.json"))
	}
	boot := func(name string) (stop func()) {
		defer admin.Await(manageapi.StatusPath, manageapi.KindFunctions)
		host := runDaemonOnce(t, "function host "+name, func(ctx context.Context, log io.Writer) {
			_ = fnd.Setup(ctx, &cli.Streams{Err: log}, filepath.Join(dir, name, "fn.yaml"), address, func(*platform.Collateral, *slog.Logger) (fnd.Platform, error) {
				place, err := (&simworld.Config{World: world, Machine: name}).Start(dir, simworld.RuntimeImage)
				return fnd.Platform{Place: place, Code: engine.KeptCode()}, err
			})
		})
		return host.Stop
	}
	const claim = "POST " + manageapi.OrderPath

	// Another client claims the empty host first. The operators take it over, and that client loses its access.
	stop := boot("first")
	other.Want(http.StatusForbidden, "", "POST "+manageapi.StagePath, manageapi.Stage{})
	other.Want(http.StatusOK, "", claim, manageapi.Order{Start: manageapi.Waiting})
	other.Stage("", manageapi.AccessFile, "admin "+other.Key)
	admin.Want(http.StatusConflict, "another key has claimed", claim, manageapi.Order{Start: manageapi.Waiting})
	admin.Want(http.StatusOK, "", claim, manageapi.Order{Start: manageapi.Waiting, TakeOver: true})
	admin.Want(http.StatusOK, "claviger_ready 0", "GET /metrics", nil)
	for _, query := range []string{"passfile=setup.pub", "sslrootcert=other.pem"} {
		admin.Stage("names no file", manageapi.ConfigFile, config+"store: postgres://127.0.0.1/db?"+query)
	}
	admin.Stage("is not allowed", manageapi.ConfigFile, config+"store: postgres://127.0.0.1/db?sslmode=require&%70assfile=setup.pub")
	configure()
	admin.Await("/metrics", "\nclaviger_ready 1\n")
	other.WantShutOut()

	// A new project owner takes effect after a reboot.
	claviger(0, "", fmt.Sprint("fn init @passwords --host http://127.0.0.1:", port+301))
	owner := regexp.MustCompile(`[0-9a-f]{64}`).FindAllString(claviger(1, "owner", "fn deploy --dir @passwords --timeout 3m"), -1)
	config += fmt.Sprintf("owners: [%q]\n", owner[len(owner)-1])
	configure()
	stop()
	stop = boot("first")
	admin.Await("/metrics", "\nclaviger_ready 1\n")
	admin.Want(http.StatusOK, "has no configuration yet", "GET "+manageapi.LogsPath+"00000001.log", nil) // of the earlier process
	const call = "fn call --dir @passwords --timeout 3m "
	claviger(0, "", "fn deploy --dir @passwords --timeout 3m")
	claviger(0, "", call+"add my-long-token example.org ada hunter2")

	// The console gets the status of the admin listener, and not that of the management API.
	transport, _ := connect.AdminTransport(key)
	response, err := (&http.Client{Transport: transport}).Get("https://" + address + "/status")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if status, _ := io.ReadAll(response.Body); !bytes.Contains(status, []byte(`"projects"`)) {
		t.Errorf("the console gets %s, want a status with projects", status)
	}

	claviger(0, "by the enclave", "backup create @site @one.backup --node "+address)
	restore := "backup restore @one.backup @site --node " + address
	claviger(1, "has projects", restore)
	stop()

	// The backup goes to a new host, before or after that host is configured.
	for _, configured := range []bool{false, true} {
		next := fmt.Sprint("next-", configured)
		stop = boot(next)
		if configured {
			admin.Want(http.StatusOK, "", claim, manageapi.Order{Start: manageapi.Waiting})
			configure()
			admin.Await("/metrics", "\nclaviger_ready 1\n")
			claviger(0, "Reboot the host", restore)
			stop()
			stop = boot(next)
		} else {
			claviger(0, "claviger cluster apply", restore)
			configure()
		}
		admin.Await("/metrics", "\nclaviger_ready 1\n")
		claviger(0, "hunter2", call+"get my-long-token example.org")
		stop()
	}
}
