//go:build linux

package starttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sealing/pinned"
	"github.com/claviger/claviger/internal/workload/startup"
)

// workloads has a function for each kind of workload, which returns when the workload has its keys.
var workloads = map[string]func(context.Context, *site) error{
	"program": startProgram,
	"app":     startApp,
	"agent": func(ctx context.Context, s *site) error {
		return s.runGuestCommand(ctx, "agent", "--", "true")
	},
	"disk": func(ctx context.Context, s *site) error {
		return s.runGuestCommand(ctx, "disk", "format", "--no-integrity-unsafe", "--timeout", "15m", s.newDisk(), "data")
	},
	"function host": startFunctionHost,
}

func (s *site) newLogger() *slog.Logger { return slog.New(slog.NewTextHandler(s.log, nil)) }

func (s *site) getenv(name string) string {
	return map[string]string{
		"CLAVIGER_PCCS":    s.vendors,
		"CLAVIGER_AMD_URL": s.vendors,
		"CLAVIGER_DATA":    filepath.Join(s.dir, "data"),
		"CLAVIGER_STORE":   s.database,
		"CLAVIGER_LISTEN":  "127.0.0.1:0",
	}[name]
}

func (s *site) openProgram(ctx context.Context) (*sealing.Keys, error) {
	pin := *s.file
	pin.Policy = s.policy
	pin.MinEpoch = 1
	raw, err := pin.Marshal()
	if err != nil {
		return nil, err
	}
	return pinned.Open(startup.OnFakeMachine(ctx, s.machine), pinned.Config{Pin: raw, Name: "orders", Getenv: s.getenv, Log: s.newLogger()})
}

func startProgram(ctx context.Context, s *site) error {
	keys, err := s.openProgram(ctx)
	if err != nil {
		return err
	}
	defer keys.Close()
	_, err = keys.Seal(ctx, []byte("two chairs"), nil)
	return err
}

func (s *site) runApp(ctx context.Context, start func(context.Context, *app.App) error) error {
	raw, err := s.file.Marshal()
	if err != nil {
		return err
	}
	return app.Run(startup.OnFakeMachine(ctx, s.machine), app.Config{
		Name:    "orders",
		Cluster: raw,
		Policy:  s.policy,
		Getenv:  s.getenv,
		Logger:  s.newLogger(),
		Start:   start,
	})
}

func startApp(ctx context.Context, s *site) error {
	errStarted := errors.New("the app has started")
	err := s.runApp(ctx, func(context.Context, *app.App) error { return errStarted })
	if errors.Is(err, errStarted) {
		return nil
	}
	return fmt.Errorf("the app has ended before its start: %v", err)
}

func startFunctionHost(ctx context.Context, s *site) error {
	return s.runFunctionHost(ctx, func(*fnd.Service) {})
}

func (s *site) runFunctionHost(ctx context.Context, use func(*fnd.Service)) error {
	machine := s.machine
	machine.Log = s.newLogger()
	machine.Collateral = &platform.Collateral{URL: s.vendors, AMDURL: s.vendors, InMemory: true}
	place, err := platform.Open(machine)
	if err != nil {
		return err
	}
	defer place.Close()
	if err := place.Join(s.file); err != nil {
		return err
	}
	var shared fnd.Shared
	if s.database != "" {
		shared = fnd.Shared{Store: s.database, Address: "127.0.0.1:1"} // no other host will call
	}
	host, err := fnd.Open(ctx, fnd.Params{
		Platform: fnd.Platform{Place: place},
		Data:     filepath.Join(s.dir, "projects"),
		Runtime:  s.policy,
		Mode:     engine.Interpreter,
		Shared:   shared,
		Access:   fnd.Access{Anyone: true},
		Log:      machine.Log,
		Waiting:  fnd.LogWaiting(machine.Log, s.file.Endpoints),
	})
	if err != nil {
		return err
	}
	use(host)
	return host.Close()
}

func (s *site) newDisk() string {
	name := filepath.Join(s.dir, "disk.raw")
	s.check(os.WriteFile(name, nil, 0o600))
	s.check(os.Truncate(name, 64<<20))
	return name
}

// runGuestCommand runs a command of claviger-guest with the site's configuration.
func (s *site) runGuestCommand(ctx context.Context, args ...string) error {
	return s.runGuestCommandWithLog(ctx, s.log, args...)
}

func (s *site) runGuestCommandWithLog(ctx context.Context, log io.Writer, args ...string) error {
	dir := s.t.TempDir()
	s.check(s.file.Create(filepath.Join(dir, "cluster.json")))
	config := filepath.Join(dir, "guest.yaml")
	text := "policy: " + s.policy + "\n"
	if s.vendors != "" {
		text += fmt.Sprintf("collateral: {dir: collateral, url: %q, amd_url: %[1]q}\n", s.vendors)
	}
	s.check(os.WriteFile(config, []byte(text), 0o600))
	flagsAt := 2 // after the command's name
	if args[0] == "agent" {
		flagsAt = 1
	}

	streams := &cli.Streams{Out: io.Discard, Err: log}
	source := func() guest.Source { return &guest.Hardware{Machine: s.machine} }
	root := cli.Group("claviger-guest", "", guest.DiskCommand(streams, source), guest.AgentCommand(streams, source))
	if code := cli.Run(ctx, root, streams, slices.Insert(args, flagsAt, "--config", config)); code != 0 {
		return fmt.Errorf("exit code %d", code)
	}
	return nil
}

// nodeTEE is a node's enclave with the site's quote service.
type nodeTEE struct {
	enclave.TEE
	site *site
}

func (t nodeTEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if err := t.site.use(ctx, quotes); err != nil {
		return nil, err
	}
	return t.TEE.Quote(ctx, reportData)
}

// startNode lets a second node join, as a node does at each boot.
func startNode(ctx context.Context, s *site) error {
	config, err := s.cluster.Config("b")
	if err != nil {
		return err
	}
	config.Logger = s.newLogger()
	config.TEE = nodeTEE{config.TEE, s}
	config.Join = []string{s.forwardTo(config.Join[0])}
	config.Collateral = func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		if err := s.use(ctx, collateral); err != nil {
			return nil, err
		}
		return s.cluster.World.Collateral(ctx, quote)
	}
	boot, err := s.cluster.Launch(ctx, config)
	if err != nil {
		return err
	}
	select {
	case <-boot.Ready():
		return nil
	case <-boot.Ended:
		return fmt.Errorf("the node has ended: %v", boot.Err)
	case <-ctx.Done():
		return ctx.Err()
	}
}
