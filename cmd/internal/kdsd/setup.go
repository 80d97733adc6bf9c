package kdsd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/node"
)

// Files beside the configuration.
const (
	unfinishedFile = "founding.unfinished" // the cluster on this disk has never served
	outFile        = "out.once"            // why the last process was put out of the cluster
)

const (
	knockTime = 2 * time.Second  // before a start, so that the holder of the setup key can reach a healthy node by a restart
	quietTime = 10 * time.Second // after that holder's last request, before the node goes on by itself
	retryTime = 30 * time.Second // after a start that has failed
)

var errOut = errors.New("this node is no longer a member of the cluster, and rejoins only on an operator's request or after a restart")

// SetupConfig is a configuration behind a door. The machine is known before the file, so a sim section is ignored.
type SetupConfig struct {
	Config `yaml:",inline"`
	Sim    map[string]string `yaml:"sim"`
}

// setup starts and stops the node behind a door. One goroutine does that.
type setup struct {
	streams *cli.Streams
	file    string
	door    *doorServer

	open       Opener
	machine    Platform
	collateral *platform.Collateral // of machine; nil if none could be opened

	cancel func()     // ends the start
	ended  chan error // of the start; nil while there is none
}

// Setup runs the node of a machine without login. The management API is open all the time. A door is open until the node serves, and stays open whatever fails
// before that. The configuration file may be missing. After the node has served, Setup ends with the node, so that its keys leave the memory.
func Setup(ctx context.Context, s *cli.Streams, file string, flags *ModeFlags, open Opener) (err error) {
	file, err = filepath.Abs(file)
	if err != nil {
		return err
	}
	d := &doorServer{folder: manageapi.Folder(filepath.Dir(file)), config: filepath.Base(file), orders: make(chan order), status: manageapi.Status{State: manageapi.Waiting}}
	logFiles := manage.OpenLogFiles(d.folder)
	defer func() { logFiles.Close(err) }()
	u := &setup{streams: &cli.Streams{Env: s.Env, Out: s.Out, Err: io.MultiWriter(&d.tail, logFiles, s.Err), JSON: s.JSON}, file: file, door: d, open: open, cancel: func() {}}
	if d.log, err = (daemon.Log{}).Logger(u.streams); err != nil {
		return err
	}
	d.settings = &manage.Settings{Folder: d.folder, Config: d.config, Extra: []string{manageapi.JoinKeyFile, manageapi.PublicKeyFile, manageapi.PublicCertFile}, Log: d.log,
		CheckConfig: d.checkConfig, HasData: func() bool { return d.isClosed() || d.hasData() }}
	if err := u.openMachine(); err != nil {
		return err
	}
	defer u.machine.Close()
	management, err := newManagement(d, u.machine.Place)
	if err != nil {
		return err
	}
	if d.listener, err = net.Listen("tcp", flags.Door); err != nil {
		return err
	}
	defer management.Start(flags.managementAddress(d.listener.Addr()))()
	defer d.serve(management)()
	return u.run(ctx)
}

func (u *setup) load() (*SetupConfig, *slog.Logger, error) {
	if !u.door.folder.Has(u.door.config) {
		return nil, nil, errors.New("this node has no configuration yet: run 'claviger cluster apply'")
	}
	if _, err := u.door.folder.Path(u.door.config); err != nil {
		return nil, nil, err
	}
	return daemon.Load(u.streams, u.file, func(c *SetupConfig) daemon.Log { return c.Log })
}

// openMachine takes the first source of collateral that opens. Neither a wrong section nor a full disk may keep the door shut.
func (u *setup) openMachine() (err error) {
	sources := []*platform.Collateral{{Dir: filepath.Join(string(u.door.folder), manageapi.CollateralDir)}, nil}
	if c, _, err := u.load(); err == nil {
		sources = append([]*platform.Collateral{&c.Collateral}, sources...)
	}
	for _, u.collateral = range sources {
		if u.machine, err = u.open(u.collateral, u.door.log); err == nil {
			break
		}
	}
	return err
}

func (u *setup) run(ctx context.Context) error {
	next := time.After(knockTime) // the start without an order; nil is never
	if why, err := u.door.folder.Read(outFile); err == nil && u.door.folder.Remove(outFile) == nil {
		u.door.ended(fmt.Errorf("%w: %.500s", errOut, why))
		next = nil
	}
	for {
		select {
		case <-ctx.Done():
			return u.stop()
		case <-next:
			if next = time.After(knockTime); u.door.isQuiet() {
				next = nil
				u.start(ctx, "")
			}
		case o := <-u.door.orders:
			err := u.door.interrupt(o, u.cancel)
			if err == nil {
				_ = u.stop() // it was told to end
				next = time.After(knockTime)
				if err = u.door.apply(o); err == nil && o.Start != manageapi.Waiting {
					next = nil
					u.start(ctx, o.Start)
				}
			}
			o.done <- err
		case err := <-u.ended:
			u.cancel()
			_, out := errors.AsType[*cli.FinalError](err)
			if u.door.isClosed() {
				return u.leave(err, out)
			}
			u.ended, next = nil, time.After(retryTime)
			if out {
				err, next = fmt.Errorf("%w: %w", errOut, err), nil
			}
			u.door.ended(err)
		}
	}
}

// leave asks for a restart, which opens the door again. A node that is out must not take its slot back then.
func (u *setup) leave(err error, out bool) error {
	if err == nil {
		return nil
	}
	if out {
		if failed := u.door.folder.Write(outFile, strings.NewReader(err.Error())); failed != nil {
			return errors.Join(err, failed)
		}
	}
	return errors.New(err.Error()) // exit code 1
}

// stop ends the start, if there is one, and waits for it.
func (u *setup) stop() (err error) {
	if u.cancel(); u.ended != nil {
		err, u.ended = <-u.ended, nil
		u.door.ended(nil)
	}
	return err
}

// start runs the node in the background. Without an ordered state, the files say how.
func (u *setup) start(ctx context.Context, ordered manageapi.State) {
	ctx, u.cancel = context.WithCancel(ctx)
	ended := make(chan error, 1)
	u.ended = ended
	u.door.settings.Lock()
	hash := u.door.settings.NoteStart()
	c, log, err := u.load()
	u.door.settings.Unlock()
	state := ordered
	if err == nil && state == "" {
		state, err = u.stateByFiles()
	}
	if err != nil {
		ended <- err
		return
	}
	u.door.started(manageapi.Status{State: state, Config: hash})
	go func() { ended <- u.runNode(ctx, &c.Config, log, state, ordered) }()
}

var modes = map[manageapi.State]Mode{manageapi.Joining: Join, manageapi.Founding: Found, manageapi.Recovering: Recover, manageapi.Rehearsing: Rehearse}

func (u *setup) runNode(ctx context.Context, c *Config, log *slog.Logger, state, ordered manageapi.State) (err error) {
	// The node binds this address only after it has its vote, and a failure then could cost the cluster its quorum.
	host, _, _ := net.SplitHostPort(c.Listen.API)
	trial, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return fmt.Errorf("listen.api: this machine cannot listen on %s: %w", host, err)
	}
	trial.Close()
	p := u.machine
	if u.collateral == nil || *u.collateral != c.Collateral || c.Collateral.CAFile != "" { // that file may have been staged since
		if p, err = u.open(&c.Collateral, log); err != nil {
			return err
		}
		defer p.Close()
	}
	p.Approve, p.awaits, p.rehearsed = c.approveByFile(log, u.door.awaits), u.door.awaits, u.door.rehearsed
	p.beforeAPI = func() error { return u.door.closeAfterHold(ctx, ordered) }
	defer u.door.node.Store(nil)
	p.managed = func(n *node.Node) {
		running := &runningNode{n, c}
		u.door.node.Store(running)
		go running.keepPruning(ctx, u.door.folder, log) // ends with this start; nobody waits for a disk that hangs
	}
	return Run(ctx, c, p, modes[state], log)
}

// stateByFiles takes away a file that asks for one start of another kind.
func (u *setup) stateByFiles() (manageapi.State, error) {
	switch folder := u.door.folder; {
	case folder.Has(unfinishedFile):
		return "", errors.New("bootstrap was interrupted before the cluster started serving: run 'claviger cluster apply' to begin again")
	case folder.Has("genesis.once"):
		return manageapi.Founding, folder.Remove("genesis.once")
	case folder.Has("recover.once"):
		return manageapi.Recovering, folder.Remove("recover.once")
	}
	return manageapi.Joining, nil
}
