//go:build linux

package modeltest

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/claviger/claviger/enclave/functions"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

var (
	projectOwner = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	projectCode  = []byte("project_key") // never run; it only contains Python's name for the project key
)

func projectID(name string) fnclient.ProjectID {
	return must(fnclient.ProjectIDOf(projectOwner.Public().(ed25519.PublicKey), name))
}

// projectKeys names the key that a project's functions get, and that of its store.
func projectKeys(name string) []keyName {
	id := projectID(name).String()
	return []keyName{{"functions/project/" + id, "raw/32"}, {"functions/store/" + id, "aes-256"}}
}

// project is a function host with one project. "kv" stores its entries, "projectkey" encrypts them first, and "dataless" only encrypts them.
type project struct {
	wl       *workload
	hosts    [2]*functionHost
	deployed map[string]uint64 // by folder: the sequence number of its deployment
	sequence uint64
	settings fnclient.Settings
	counter  uint64 // of the key that its code asks for; 0: getProjectKey()
	pinned   uint64 // the counter of a project without data, as the inventory has shown it
}

type functionHost struct {
	*functions.Host
	*process
	keys *workloadkeys.Keys
}

func newProject(wl *workload) program {
	p := &project{wl: wl, deployed: map[string]uint64{}, sequence: 1, settings: fnclient.Settings{Data: fnclient.DataProject}}
	if !wl.hasStorage && wl.name != "haddata" {
		p.settings.Data = fnclient.DataNone
	}
	return p
}

func registersOf(keys *workloadkeys.Keys, prefix string) func(fnclient.ProjectID) persist.Register {
	return func(id fnclient.ProjectID) persist.Register { return must(keys.Register(prefix + id.String())) }
}

// startHost assembles a host as cmd/internal/fnd does, but without the JavaScript engine: that takes a second to start.
func (p *project) startHost(instance int) (err error) {
	wl, dir := p.wl, p.wl.instanceDir(instance)
	if p.hosts[instance] == nil {
		h, cluster := new(functionHost), must(wl.w.nodes.Client(wl.launchBuild().TEE))
		h.keys = workloadkeys.New(cluster, wl.keyConstraint())
		failOnError(os.MkdirAll(dir, 0o700))
		if h.process, err = wl.w.startProcess(func(ctx context.Context, ready func()) (err error) {
			defer cluster.Close()
			if err := backup.Await(ctx, dir, stores.Home(cluster, wl.w.nodes.Pins.ClusterID, "", wl.keyConstraint()), nil); err != nil {
				return err
			}
			if h.Host, err = functions.New(ctx, functions.Config{
				Keys: h.keys, Runtime: wl.keyConstraint(), Runner: goRunner{}, Files: persist.Dir(dir), OpenToAnyOwner: true, Logger: wl.newLogger(),
				Registers: registersOf(h.keys, "functions/store/"),
			}); err != nil {
				return err
			}
			ready()
			<-ctx.Done()
			return h.Close()
		}); err != nil {
			return err
		}
		p.hosts[instance] = h
	}
	return nil
}

// startInstance deploys the project if the host lacks the newest deployment. Only a project without data runs at a second host.
func (p *project) startInstance(instance int) error {
	wl, dir := p.wl, p.wl.instanceDir(instance)
	if instance > 0 && (p.settings.Data != fnclient.DataNone || wl.ownBuild != 0 || (wl.keyInStore && p.startInstance(0) != nil)) {
		return errUnsupported
	}
	if err := p.startHost(instance); err != nil {
		return err
	}
	if p.deployed[dir] == p.sequence {
		// This opens the store. A deployment with an unknown outcome may have failed, and is then repeated.
		if _, err := p.callFunction(instance, request{}); (wl.hasStorage && len(wl.entries) > 0) || !errors.Is(err, fnclient.ErrProjectNotFound) {
			return err
		}
	}
	_, err := p.newClient(instance).DeployWith(wl.w.callContext(), projectOwner, wl.name, projectCode, p.sequence, p.settings)
	if err == nil || fnclient.OutcomeOf(err) == fnclient.OutcomeUnknown || errors.Is(err, fnclient.ErrStaleSequence) {
		p.deployed[dir] = p.sequence
	}
	return err
}

// changeData deploys the project with the other setting of 'data'.
func (p *project) changeData() bool {
	next := fnclient.Settings{Data: fnclient.DataNone}
	if p.settings.Data == next.Data {
		next.Data = fnclient.DataProject
	}
	if p.startInstance(0) != nil {
		return false
	}
	if _, err := p.newClient(0).DeployWith(p.wl.w.callContext(), projectOwner, p.wl.name, projectCode, p.sequence+1, next); err != nil {
		p.wl.w.logf("the deployment is refused: %v", err)
		return false
	}
	p.sequence++
	p.settings, p.deployed[p.wl.dir] = next, p.sequence
	return true
}

// moveToNewHost migrates the project as 'claviger fn move' does, and deletes the old copy. The oracle forgets the old host's backup.
func (p *project) moveToNewHost() bool {
	wl := p.wl
	if p.startInstance(0) != nil || p.startHost(1) != nil {
		return false
	}
	ctx, m := wl.w.callContext(), fnclient.Move{From: p.newClient(0), To: p.newClient(1), Owner: projectOwner, Project: wl.name}
	err := m.Inspect(ctx)
	if err == nil {
		err = m.Begin(ctx, projectCode, p.settings)
	}
	if err == nil {
		err = m.Finish(ctx)
	}
	if err != nil {
		wl.w.logf("the move is refused: %v", err)
		failOnError(m.Back(wl.w.callContext()))
		return false
	}
	must(m.From.DeleteCopy(ctx, projectOwner, wl.name, m.Old.Name))
	wl.shutDown()
	wl.dir = wl.instanceDir(1)
	wl.saved = nil
	p.sequence = m.New.Sequence + 1
	return true
}

func (p *project) stopProcesses() {
	for i, h := range p.hosts {
		if h != nil {
			h.cancelAndWait()
		}
		p.hosts[i] = nil
	}
}

// RoundTrip passes a request directly to the host's handler.
func (h *functionHost) RoundTrip(r *http.Request) (*http.Response, error) {
	answer := httptest.NewRecorder()
	if r.Body == nil {
		r.Body = http.NoBody
	}
	h.Handler().ServeHTTP(answer, r)
	return answer.Result(), nil
}

// newClient returns a client that has seen no earlier state, so it does not report a restored backup as a rollback.
func (p *project) newClient(instance int) *fnclient.Client {
	w := p.wl.w
	key, _ := w.adminClient.PublicKey(w.callContext(), fnclient.KeyRequest(p.wl.keyConstraint())) // while the policy is lost, each call fails
	return &fnclient.Client{Endpoint: "http://host.test", HTTP: &http.Client{Transport: p.hosts[instance]}, Target: fnclient.Target{
		RuntimeKey: key.PublicKey, KeyVersion: key.Version.Counter, Runtime: p.wl.keyConstraint(), Project: projectID(p.wl.name), Code: fnclient.HashCode(projectCode),
	}}
}

func (p *project) callFunction(instance int, r request) (answer []byte, err error) {
	result, err := p.newClient(instance).Call(p.wl.w.callContext(), "do", must(json.Marshal([]request{r})))
	if err == nil {
		err = json.Unmarshal(result.Value, &answer)
	}
	return answer, err
}

func (p *project) writeEntry(instance int, e *entry, newest bool) (err error) {
	wl := p.wl
	r := request{Name: e.name, Text: e.text, Stored: p.wl.hasStorage, Encrypted: len(p.wl.keys) > 1, Counter: p.counter}
	if newest && !r.Encrypted {
		return errUnsupported // a store re-encrypts itself after a rotation
	}
	if newest {
		wl.awaitNotice()
		r.Counter = wl.w.liveVersions().Counter
	}
	if err := p.startInstance(instance); err != nil {
		return err
	}
	if e.sealed, err = p.callFunction(instance, r); err != nil {
		return err
	}
	if !wl.hasStorage {
		p.pinned = cmp.Or(wl.readPins()[0].counter, p.pinned)
	}
	e.minCounter, e.requestedCounter = max(e.minCounter, r.Counter), r.Counter
	e.version = api.Version{Generation: api.FirstGeneration, Counter: r.Counter}
	if r.Stored || wl.keyInStore {
		e.version = api.Version{} // the store keeps all versions of the key
	} else if r.Counter == 0 {
		e.version = wl.pinnedVersion()
		e.version.Counter = cmp.Or(p.pinned, e.version.Counter) // the host keeps its key while the cluster has lost the pin
	}
	return nil
}

func (p *project) readTexts(entries []entry) ([]string, error) {
	if err := p.startInstance(0); err != nil {
		return nil, err
	}
	return eachEntry(entries, func(e entry) (string, error) {
		text, err := p.callFunction(0, request{Name: e.name, Sealed: e.sealed, Stored: p.wl.hasStorage, Encrypted: len(p.wl.keys) > 1, Counter: e.requestedCounter})
		return string(text), err
	})
}

// declareMoved only changes the counter that the function requests. Functions do not declare moves to the cluster.
func (p *project) declareMoved(v api.Version) error {
	p.counter = v.Counter
	return nil
}

// handOver does what cmd/internal/fnd does once the operators have named a policy. The owner then deploys again.
func (p *project) handOver(bool) (err error) {
	wl := p.wl
	wl.shutDown()
	wl.withClient(func(cluster *client.Client) {
		from, to := workloadkeys.New(cluster, wl.keyConstraint()), workloadkeys.New(cluster, wl.w.constraint)
		h := functions.Handover{
			Files: persist.Dir(wl.dir), Copied: registersOf(from, "functions/copied/"), Logger: wl.newLogger(),
			From: functions.Binding{Runtime: wl.keyConstraint(), Keys: from, Registers: registersOf(from, "functions/store/")},
			To:   functions.Binding{Runtime: wl.w.constraint, Keys: to, Registers: registersOf(to, "functions/store/")},
		}
		var left int
		if _, left, err = h.Run(wl.w.callContext()); left > 0 {
			err = errors.New("the project was not handed over: " + wl.logText())
		}
	})
	if err == nil {
		p.sequence++
	}
	return err
}

func (p *project) createBackup(file string) (backupFile, error) {
	if err := p.startInstance(0); err != nil {
		return backupFile{}, err
	}
	wl := p.wl
	h := p.hosts[0]
	to := must(os.Create(file))
	ctx := p.wl.w.callContext()
	defer to.Close()
	m := backup.Manifest{Cluster: wl.w.nodes.Pins.ClusterID, Constraint: wl.keyConstraint()}
	if err := stores.WriteBackup(ctx, to, m, h.keys, wl.newLogger(), func(w *backup.Writer) error { return h.Backup(ctx, w) }); err != nil {
		return backupFile{}, err
	}
	return describeBackup(file)
}

func (p *project) restoreFrom(b backupFile) error {
	p.deployed[p.wl.dir] = p.sequence
	if p.wl.keyInStore { // the backup may have another setting of 'data'
		p.sequence++
	}
	return p.wl.restoreStores(b)
}

func (p *project) stealEntry(e entry, with stolenKey) string {
	if len(p.wl.keys) == 1 {
		return with.fromStores(p.wl.dir, e)
	}
	return decryptText(with.key.Reveal(), e.sealed)
}

// request is the argument of the project's function. With Text it writes, with only a Name it reads.
type request struct {
	Name, Text        string
	Sealed            []byte
	Stored, Encrypted bool
	Counter           uint64
}

// goRunner runs the project's function, which is written in Go.
type goRunner struct{}

func (goRunner) Load(context.Context, []byte) (functions.Program, error) { return goRunner{}, nil }
func (goRunner) Largest() int64                                          { return 1 << 10 }
func (goRunner) Size() int64                                             { return 1 << 10 }
func (goRunner) Concurrency() int                                        { return 1 }
func (goRunner) Trim(context.Context) bool                               { return false }
func (goRunner) Exports() []string                                       { return nil }
func (goRunner) Close(context.Context)                                   {}

func (goRunner) Call(ctx context.Context, _ string, args []byte, host engine.Host) (result engine.Result, err error) {
	var requests []request
	if err := json.Unmarshal(args, &requests); err != nil {
		return result, err
	}
	answer, err := requests[0].runFunction(ctx, host)
	if err == nil {
		result.Value, err = json.Marshal(answer)
	}
	return result, err
}

func (r *request) runFunction(ctx context.Context, host engine.Host) (value []byte, err error) {
	var key []byte
	if r.Encrypted && r.Counter == 0 {
		key, err = host.ProjectKey(ctx)
	} else if r.Encrypted {
		key, err = host.(engine.KeyVersions).ProjectKeyAt(ctx, r.Counter)
	}
	if err != nil || r.Name == "" {
		return nil, err
	}
	if r.Text != "" {
		value = []byte(r.Text)
		if r.Encrypted {
			value = encryptText(key, r.Text)
		}
		if r.Stored {
			err = host.KVPut(ctx, r.Name, value)
		}
		return value, err
	}
	value = r.Sealed
	if r.Stored {
		value, _, err = host.KVGet(ctx, r.Name)
	}
	if r.Encrypted {
		value = []byte(decryptText(key, value))
	}
	return value, err
}
