//go:build linux

package modeltest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/kds/api"
)

// appKeys returns the full names of the keys that an app's code requests, followed by the key of its map.
func appKeys(name string, keys ...string) (all []keyName) {
	for _, key := range append(keys, "store/") {
		all = append(all, keyName{name + "/" + key, "aes-256"})
	}
	return all
}

// mapApp is an app that stores its entries in a persistent map. keyApp and sealApp build on it, and encrypt each entry first. Either
// of the two instances can encrypt, but only the first has the map.
type mapApp struct {
	wl        *workload
	processes [2]*process
	apps      [2]*app.App
}

// mapNames are indexed by entry.key.
var mapNames = []string{"", "mail"}

func (wl *workload) mapFile(index int) string {
	return filepath.Join(wl.dir, strings.TrimSuffix(wl.name+"-"+mapNames[index], "-")+".a")
}

func newMapApp(wl *workload) program { return &mapApp{wl: wl} }

func (m *mapApp) startInstance(instance int) error {
	wl := m.wl
	if !m.processes[instance].isRunning() {
		env := map[string]string{"CLAVIGER_SIM": wl.w.pathOf("world.json"), "CLAVIGER_MACHINE": fmt.Sprint(wl.machine, "-", instance), "CLAVIGER_DATA": wl.instanceDir(instance)}
		env["CLAVIGER_SIM_KIND"] = string(wl.w.kind)
		cfg := app.Config{
			Name: wl.name, Version: fmt.Sprint(wl.currentBuild()), Policy: wl.configuredPolicy(), Cluster: must(os.ReadFile(wl.w.pathOf("cluster.json"))),
			Logger: wl.newLogger(), Getenv: func(name string) string { return env[name] },
		}
		var err error
		if m.processes[instance], err = wl.w.startProcess(func(ctx context.Context, ready func()) error {
			cfg.Start = func(_ context.Context, a *app.App) error {
				m.apps[instance] = a
				ready()
				return nil
			}
			return app.Run(ctx, cfg)
		}); err != nil {
			return err
		}
	}
	if instance > 0 || !wl.hasStorage {
		return nil
	}
	_, err := m.apps[0].Map(wl.w.callContext(), "")
	if err == nil && wl.twoMaps {
		_, err = m.apps[0].Map(wl.w.callContext(), mapNames[1])
	}
	return err
}

func (m *mapApp) stopProcesses() {
	m.processes[0].cancelAndWait()
	m.processes[1].cancelAndWait()
}

// storeValue computes the entry's value at an instance, and stores it in the map if the workload has one.
func (m *mapApp) storeValue(instance int, e *entry, value func(context.Context, *app.App) ([]byte, error)) (err error) {
	if err := errors.Join(m.startInstance(0), m.startInstance(instance)); err != nil {
		return err
	}
	ctx := m.wl.w.callContext()
	if e.sealed, err = value(ctx, m.apps[instance]); err != nil || !m.wl.hasStorage {
		return err
	}
	store, err := m.apps[0].Map(ctx, mapNames[e.key])
	if err != nil {
		return err
	}
	return store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(e.name), e.sealed) })
}

// loadValues reads the entries' values, from the map if the workload has one, and decrypts each with open.
func (m *mapApp) loadValues(entries []entry, open func(context.Context, *app.App, entry) ([]byte, error)) ([]string, error) {
	if err := m.startInstance(0); err != nil {
		return nil, err
	}
	ctx := m.wl.w.callContext()
	return eachEntry(entries, func(e entry) (string, error) {
		if m.wl.hasStorage {
			store, err := m.apps[0].Map(ctx, mapNames[e.key])
			if err == nil {
				err = store.View(ctx, func(tx *persist.Tx) (err error) { e.sealed, _, err = tx.Get([]byte(e.name)); return err })
			}
			if err != nil || e.sealed == nil {
				return "", err
			}
		}
		value, err := open(ctx, m.apps[0], e)
		return string(value), err
	})
}

func (m *mapApp) writeEntry(_ int, e *entry, newest bool) error {
	if newest {
		return errUnsupported // a map re-encrypts itself after a rotation
	}
	return m.storeValue(0, e, func(context.Context, *app.App) ([]byte, error) { return []byte(e.text), nil })
}

func (m *mapApp) readTexts(entries []entry) ([]string, error) {
	return m.loadValues(entries, func(_ context.Context, _ *app.App, e entry) ([]byte, error) { return e.sealed, nil })
}

func (m *mapApp) declareMoved(api.Version) error            { return errUnsupported }
func (m *mapApp) stealEntry(e entry, with stolenKey) string { return with.fromStores(m.wl.dir, e) }

func (m *mapApp) restoreFrom(b backupFile) error {
	if !m.wl.hasStorage {
		return nil
	}
	return m.wl.restoreStores(b)
}

func (m *mapApp) createBackup(file string) (backupFile, error) {
	if !m.wl.hasStorage {
		return backupFile{}, nil
	}
	err := m.startInstance(0)
	if err == nil {
		synctest.Wait() // the app serves backups only after Config.Start
		_, err = m.wl.w.runClaviger("backup", "create", m.wl.dir, file)
	}
	if err != nil {
		return backupFile{}, err
	}
	return describeBackup(file)
}

// handOver lets the operator name the policy as the app's successor, and restarts the app. If the app's log asks for it, the app then
// uses each of its keys once.
func (m *mapApp) handOver(bool) error {
	wl := m.wl
	wl.shutDown()
	_, refused := wl.w.asOperator("cluster", "registers", "--policy", wl.keyConstraint(), "--name", app.HeirRegister+wl.name, "--accept", wl.w.policy.String())
	logged := len(wl.logText())
	if err := m.startInstance(0); err != nil { // a second signature is refused, and that does not matter
		return errors.Join(err, refused)
	}
	if wl.postponed || strings.Contains(wl.logText()[logged:], "make the build use each of its keys") {
		for _, e := range wl.entries { // they are checked afterwards
			if wl.pinned {
				_, _ = m.apps[0].Key(wl.w.callContext(), "db", "aes-256")
			} else {
				_, _ = m.apps[0].Unseal(wl.w.callContext(), e.sealed, nil)
			}
		}
	}
	return nil
}

// keyApp encrypts with App.Key.
type keyApp struct{ mapApp }

func newKeyApp(wl *workload) program { return &keyApp{mapApp{wl: wl}} }

func (k *keyApp) nameOf(index int) string { return path.Base(k.wl.keys[index].name) }

func (k *keyApp) writeEntry(instance int, e *entry, newest bool) error {
	return k.storeValue(instance, e, func(ctx context.Context, a *app.App) ([]byte, error) {
		key, err := revealKey(a.Key(ctx, k.nameOf(e.key), "aes-256"))
		current, last, verr := a.KeyVersions(ctx, k.nameOf(e.key))
		if newest && verr == nil {
			current = last
			key, err = revealKey(a.KeyAt(ctx, k.nameOf(e.key), "aes-256", last))
		}
		e.version = api.Version{Generation: api.FirstGeneration, Counter: current}
		return encryptText(key, e.text), errors.Join(err, verr)
	})
}

func (k *keyApp) readTexts(entries []entry) ([]string, error) {
	return k.loadValues(entries, func(ctx context.Context, a *app.App, e entry) ([]byte, error) {
		key, err := revealKey(a.Key(ctx, k.nameOf(e.key), "aes-256"))
		return []byte(decryptText(key, e.sealed)), err
	})
}

func (k *keyApp) declareMoved(v api.Version) error {
	if err := k.startInstance(0); err != nil {
		return err
	}
	return k.apps[0].MoveKey(k.wl.w.callContext(), "db", v.Counter)
}

func (k *keyApp) stealEntry(e entry, with stolenKey) string {
	return decryptText(with.key.Reveal(), e.sealed)
}

// sealApp encrypts with App.Seal.
type sealApp struct{ mapApp }

func newSealApp(wl *workload) program { return &sealApp{mapApp{wl: wl}} }

func (s *sealApp) writeEntry(instance int, e *entry, newest bool) error {
	if newest {
		s.wl.awaitNotice()
	}
	return s.storeValue(instance, e, func(ctx context.Context, a *app.App) ([]byte, error) {
		blob, err := a.Seal(ctx, []byte(e.text), nil)
		e.version = versionOfBlob(blob)
		return blob, err
	})
}

func (s *sealApp) readTexts(entries []entry) ([]string, error) {
	return s.loadValues(entries, func(ctx context.Context, a *app.App, e entry) ([]byte, error) { return a.Unseal(ctx, e.sealed, nil) })
}

func (s *sealApp) declareMoved(v api.Version) error {
	if err := s.startInstance(0); err != nil {
		return err
	}
	return s.apps[0].MoveSealed(s.wl.w.callContext(), v.Counter)
}

func (s *sealApp) stealEntry(e entry, with stolenKey) string { return with.unsealBlob(e.sealed) }

func versionOfBlob(blob []byte) api.Version {
	h, _ := seal.Inspect(bytes.NewReader(blob)) // a refusal has no blob
	return api.Version{Generation: h.Version.Generation, Counter: h.Version.Counter}
}

// sealer uses package seal with a plain client, so it records no holds.
type sealer struct{ baseProgram }

func newSealer(wl *workload) program { return sealer{baseProgram{wl}} }

func (s sealer) withSealer(use func(*seal.Sealer)) {
	cluster := must(s.wl.w.nodes.Client(s.wl.launchBuild().TEE))
	defer cluster.Close()
	box := must(seal.New(seal.Config{Keys: cluster, Constraints: []string{s.wl.configuredPolicy()}, Name: s.wl.name}))
	defer box.Close()
	use(box)
}

func (s sealer) writeEntry(_ int, e *entry, _ bool) (err error) {
	s.withSealer(func(box *seal.Sealer) { e.sealed, err = box.Seal(s.wl.w.callContext(), []byte(e.text), nil) })
	e.version = versionOfBlob(e.sealed)
	return err
}

func (s sealer) readTexts(entries []entry) (texts []string, err error) {
	s.withSealer(func(box *seal.Sealer) {
		texts, err = eachEntry(entries, func(e entry) (string, error) {
			text, err := box.Unseal(s.wl.w.callContext(), e.sealed, nil)
			return string(text), err
		})
	})
	return texts, err
}

func (s sealer) declareMoved(v api.Version) error          { return s.wl.signMoved(v) }
func (s sealer) stealEntry(e entry, with stolenKey) string { return with.unsealBlob(e.sealed) }
