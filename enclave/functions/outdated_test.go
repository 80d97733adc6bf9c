package functions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/clonetest"
)

// revealingRunner adds functions that reveal the entry "k" in other ways than by their result.
type revealingRunner struct {
	*fakeRunner
	// A run of "report" takes a server from here, and sends the entry to it. So a scheduled run waits until the test wants a read.
	servers chan chan string
}

type revealingProgram struct {
	Program
	r *revealingRunner
}

func (r *revealingRunner) Load(ctx context.Context, code []byte) (Program, error) {
	p, err := r.fakeRunner.Load(ctx, code)
	return revealingProgram{p, r}, err
}

func (p revealingProgram) Call(ctx context.Context, function string, raw []byte, h engine.Host) (engine.Result, error) {
	switch function {
	case "fetch": // the entry point of a worker
		value, _, err := h.KVGet(ctx, "k")
		return engine.Result{Value: must(json.Marshal(map[string]any{"worker": 1, "status": 200, "body": value}))}, err
	case "log":
		value, _, err := h.KVGet(ctx, "k")
		return engine.Result{Logs: []engine.LogLine{{Level: "log", Text: string(value)}}}, errors.Join(err, &engine.ScriptError{Name: "Error"})
	case "report":
		select {
		case server := <-p.r.servers:
			defer close(server)
			value, _, err := h.KVGet(ctx, "k")
			if err := errors.Join(err, h.(reacher).Reach(ctx)); err != nil {
				return engine.Result{}, err
			}
			server <- string(value)
			return engine.Result{Value: []byte("null")}, nil
		case <-ctx.Done():
			return engine.Result{}, ctx.Err()
		}
	}
	return p.Program.Call(ctx, function, raw, h)
}

// clonedHost is one of two function hosts that serve the same project.
type clonedHost struct {
	*testHost
	revealing *revealingRunner
	code      string
}

func (w clonedHost) caller() *client.Client { return w.client("p", w.code) }

func (w clonedHost) callForString(function string, list ...string) (value string, err error) {
	result, err := w.caller().Call(w.t.Context(), function, args(list...))
	if err != nil {
		return "", err
	}
	err = json.Unmarshal(result.Value, &value)
	return value, err
}

func (w clonedHost) putEntry(value string) error {
	_, err := w.callForString("put", "k", value)
	return err
}

func (w clonedHost) readResult() (string, error) { return w.callForString("get", "k") }

func (w clonedHost) readLog() (string, error) {
	_, err := w.callForString("log")
	if refusal, ok := errors.AsType[*client.CallError](err); ok && len(refusal.Logs) > 0 {
		return refusal.Logs[0].Text, nil
	}
	return "", err
}

func (w clonedHost) readFromWorker() (string, error) {
	response, err := w.caller().Fetch(must(http.NewRequestWithContext(w.t.Context(), http.MethodGet, "/", nil)))
	if err != nil {
		return "", err
	}
	return string(must(io.ReadAll(response.Body))), nil
}

// longestWaitForARun is one period of the schedule, and the longest delay of a run that several processes in a row have left unfinished.
// That delay is eight times RetryAfter, plus as much again at random.
const longestWaitForARun = time.Minute + 16*project.RetryAfter

// readReport waits for the next run of "report".
func (w clonedHost) readReport() (string, error) {
	server := make(chan string, 1)
	select {
	case w.revealing.servers <- server:
	case <-time.After(longestWaitForARun):
		return "", errors.New("the function has not run")
	}
	if value, ok := <-server; ok {
		return value, nil
	}
	return "", errors.New("the function has sent nothing")
}

// readScheduledReport also lets the next run begin. That one is already committed when the other clone continues.
func (w clonedHost) readScheduledReport() (string, error) {
	defer time.Sleep(time.Minute)
	return w.readReport()
}

func (w clonedHost) readFetch() (string, error) {
	called := make(chan struct{})
	defer func() { <-called }()
	go func() {
		defer close(called)
		_, _ = w.callForString("report")
	}()
	return w.readReport()
}

// deployValue makes the value the project's code, which a caller of other code learns from the refusal.
func (w clonedHost) deployValue(value string) error {
	var sequence uint64
	fmt.Sscan(value, &sequence)
	_, err := w.client("p", value).Deploy(w.t.Context(), w.owner, "p", []byte(value), sequence+1)
	return err
}

func (w clonedHost) readRefusal() (string, error) {
	_, err := w.callForString("version")
	if refusal, ok := errors.AsType[*client.CallError](err); ok && refusal.Code == client.CodeHashMismatch {
		for n := range 100 {
			if value := fmt.Sprint(n); client.HashCode([]byte(value)) == refusal.InForce {
				return value, nil
			}
		}
	}
	return "", err
}

type entrance struct {
	code     string
	settings client.Settings
	write    func(clonedHost, string) error
	read     func(clonedHost) (string, error)
}

func (e entrance) starter(t *testing.T) clonetest.Start {
	owner := newOwnerKey(t)
	return func(t *testing.T, machine *clonetest.Machine) clonetest.Process {
		w := clonedHost{code: e.code, revealing: &revealingRunner{newRunner(), make(chan chan string)}}
		w.testHost = newLocalTestHost(t, func(c *Config) {
			c.Runner, c.Files, c.NoFreshnessUnsafe = w.revealing, machine.Files, false
			c.Registers = func(id client.ProjectID) persist.Register { return machine.Register(id.String()) }
			if machine.Table != nil { // the hosts cannot reach each other, so each serves its own callers
				c.Table, c.Address = machine.Table, fmt.Sprint("http://host-", machine.Number)
				c.Peers = peerTransport{new(testSite)}
			}
		})
		w.owner = owner
		if machine.Number == 0 {
			must(w.caller().DeployWith(t.Context(), owner, "p", []byte(e.code), 1, e.settings))
			if e.settings.Schedules != nil {
				time.Sleep(time.Minute) // the first run begins
			}
		}
		_, _ = w.callForString("version") // opens the project
		return clonetest.Process{
			Write: func(value string) error { return e.write(w, value) },
			Read:  func() (string, error) { return e.read(w) },
			Stop:  func() { w.host.Close() },
		}
	}
}

func TestNoAnswerFromAnOutdatedCopy(t *testing.T) {
	t.Parallel()
	everyMinute := client.Settings{Schedules: []client.Schedule{{Every: time.Minute, Function: "report", Args: args()}}}
	for name, e := range map[string]entrance{
		"call":           {code: "v1", write: clonedHost.putEntry, read: clonedHost.readResult},
		"log":            {code: "v1", write: clonedHost.putEntry, read: clonedHost.readLog},
		"fetch":          {code: "v1", write: clonedHost.putEntry, read: clonedHost.readFetch},
		"refusal":        {code: "v1", write: clonedHost.deployValue, read: clonedHost.readRefusal},
		"worker":         {code: "ClavigerWorker", write: clonedHost.putEntry, read: clonedHost.readFromWorker},
		"scheduled call": {code: "v1", settings: everyMinute, write: clonedHost.putEntry, read: clonedHost.readScheduledReport},
	} {
		t.Run(name+" on files", func(t *testing.T) { clonetest.Run(t, e.starter(t)) })
		if e.settings.Schedules == nil { // in a database, only one of the hosts runs a schedule
			t.Run(name+" in a database", func(t *testing.T) { clonetest.RunOnTable(t, e.starter(t)) })
		}
	}
}

// lateRegister delays the answers to its reads by a second.
type lateRegister struct{ persist.RemovableRegister }

func (r lateRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	defer time.Sleep(time.Second)
	return r.RemovableRegister.Read(ctx)
}

// Two calls find the loaded code outdated. The earlier one loads code that was replaced before the later one arrived.
func TestCallDoesNotRelyOnAnEarlierCallsReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		direct := s.cfg.Registers
		s.cfg.Registers = func(id client.ProjectID) persist.Register {
			return lateRegister{direct(id).(persist.RemovableRegister)}
		}
		late := s.addHost()
		s.partitionHosts()
		s.deploy("p", "v1", 1)
		mustCall(t, late.client("p", "v1"), "version")
		s.deploy("p", "v2", 2)
		earlier, later := late.client("p", "v2"), late.client("p", "v2")
		renewSession(t, earlier)
		renewSession(t, later)

		var wg sync.WaitGroup
		wg.Go(func() { _, _ = earlier.Call(t.Context(), "version", args()) })
		time.Sleep(time.Second / 2)
		s.deploy("p", "v3", 3)
		expectRefusal(t, later, client.CodeHashMismatch, "version")
		wg.Wait()
	})
}

// watchedRegister counts its reads, which hang while down is set.
type watchedRegister struct {
	persisttest.Register
	reads atomic.Int64
	down  atomic.Bool
}

func (r *watchedRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.reads.Add(1)
	if r.down.Load() {
		<-ctx.Done()
	}
	return r.Register.Read(ctx)
}

// watchRegister deploys a project on files, and returns a caller and the register of the project's store.
func watchRegister(t *testing.T, settings client.Settings) (*client.Client, *watchedRegister) {
	var watched watchedRegister
	var project client.ProjectID
	o := newProjectOwner(t, withRegisters, func(c *Config) {
		others := c.Registers
		c.Registers = func(id client.ProjectID) persist.Register {
			if id == project {
				return &watched
			}
			return others(id)
		}
	})
	project = o.projectID("p")
	return o.deployNext("v1", settings), &watched
}

func TestRegisterReadsOfCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, register := watchRegister(t, client.Settings{})
		stateless, statelessRegister := watchRegister(t, client.Settings{Data: client.DataNone})
		mustCall(t, c, "put", "k", "v") // the first call of each project begins its history
		mustCall(t, stateless, "echo")
		callStateless := func(promise string, registered bool) func() {
			return func() {
				stateless.Target.Promise = promise
				stateless.Target.Registered = registered
				stateless.Target.NoFreshnessUnsafe = false
				mustCall(t, stateless, "key")
			}
		}
		for name, tc := range map[string]struct {
			call func()
			want int64
		}{
			"write":        {func() { mustCall(t, c, "add", "k") }, 0},
			"asynchronous": {func() { must(c.Start(t.Context(), "add", args("k"))) }, 0},
			"read":         {func() { mustCall(t, c, "get", "k") }, 1},
			"no kv":        {func() { mustCall(t, c, "key") }, 1},

			"data: none":                          {callStateless("", false), 0},
			"data: none, required":                {callStateless(client.DataNone, false), 0},
			"data: none, required and Registered": {callStateless(client.DataNone, true), 1},
		} {
			before := register.reads.Load() + statelessRegister.reads.Load()
			tc.call()
			synctest.Wait()
			if got := register.reads.Load() + statelessRegister.reads.Load() - before; got != tc.want {
				t.Errorf("%s: %d register reads, want %d", name, got, tc.want)
			}
		}
	})
}

func TestCallsOnFilesAreBusyDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, register := watchRegister(t, client.Settings{})
		mustCall(t, c, "put", "k", "v")
		register.down.Store(true)
		for _, function := range []string{"get", "echo", "putThenThrow"} {
			if refusal := expectRefusal(t, c, client.CodeBusy, function, "k", "v"); len(refusal.Logs) > 0 {
				t.Errorf("%s: the refusal has the log %v", function, refusal.Logs)
			}
		}
		register.down.Store(false)
		checkResult(t, mustCall(t, c, "get", "k"), `"v"`)
	})
}
