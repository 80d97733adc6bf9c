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
	u         *user
	processes [2]*process
	apps      [2]*app.App
}

// mapNames are indexed by entry.key.
var mapNames = []string{"", "mail"}

func (u *user) mapFile(index int) string {
	return filepath.Join(u.dir, strings.TrimSuffix(u.name+"-"+mapNames[index], "-")+".a")
}

func newMapApp(u *user) program { return &mapApp{u: u} }

func (m *mapApp) start(instance int) error {
	u := m.u
	if !m.processes[instance].runs() {
		env := map[string]string{"CLAVIGER_SIM": u.w.path("world.json"), "CLAVIGER_MACHINE": fmt.Sprint(u.machine, "-", instance), "CLAVIGER_DATA": u.instanceDir(instance)}
		env["CLAVIGER_SIM_KIND"] = string(u.w.kind)
		cfg := app.Config{
			Name: u.name, Version: fmt.Sprint(u.build()), Policy: u.policy(), Cluster: must(os.ReadFile(u.w.path("cluster.json"))),
			Logger: u.logger(), Getenv: func(name string) string { return env[name] },
		}
		var err error
		if m.processes[instance], err = u.w.startProcess(func(ctx context.Context, ready func()) error {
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
	if instance > 0 || !u.container {
		return nil
	}
	_, err := m.apps[0].Map(u.w.ctx(), "")
	if err == nil && u.twoMaps {
		_, err = m.apps[0].Map(u.w.ctx(), mapNames[1])
	}
	return err
}

func (m *mapApp) stop() {
	m.processes[0].stop()
	m.processes[1].stop()
}

// put computes the entry's value at an instance, and stores it in the map if the workload has one.
func (m *mapApp) put(instance int, e *entry, value func(context.Context, *app.App) ([]byte, error)) (err error) {
	if err := errors.Join(m.start(0), m.start(instance)); err != nil {
		return err
	}
	ctx := m.u.w.ctx()
	if e.sealed, err = value(ctx, m.apps[instance]); err != nil || !m.u.container {
		return err
	}
	store, err := m.apps[0].Map(ctx, mapNames[e.key])
	if err != nil {
		return err
	}
	return store.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(e.name), e.sealed) })
}

// get reads the entries' values, from the map if the workload has one, and decrypts each with open.
func (m *mapApp) get(entries []entry, open func(context.Context, *app.App, entry) ([]byte, error)) ([]string, error) {
	if err := m.start(0); err != nil {
		return nil, err
	}
	ctx := m.u.w.ctx()
	return eachEntry(entries, func(e entry) (string, error) {
		if m.u.container {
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

func (m *mapApp) write(_ int, e *entry, newest bool) error {
	if newest {
		return errCannot // a map re-encrypts itself after a rotation
	}
	return m.put(0, e, func(context.Context, *app.App) ([]byte, error) { return []byte(e.text), nil })
}

func (m *mapApp) read(entries []entry) ([]string, error) {
	return m.get(entries, func(_ context.Context, _ *app.App, e entry) ([]byte, error) { return e.sealed, nil })
}

func (m *mapApp) sayMoved(api.Version) error      { return errCannot }
func (m *mapApp) steal(e entry, with loot) string { return with.fromStores(m.u.dir, e) }

func (m *mapApp) restore(b backupFile) error {
	if !m.u.container {
		return nil
	}
	return m.u.restoreStores(b)
}

func (m *mapApp) backup(file string) (backupFile, error) {
	if !m.u.container {
		return backupFile{}, nil
	}
	err := m.start(0)
	if err == nil {
		synctest.Wait() // the app serves backups only after Config.Start
		_, err = m.u.w.claviger("backup", "create", m.u.dir, file)
	}
	if err != nil {
		return backupFile{}, err
	}
	return describeBackup(file)
}

// handOver lets the operator name the policy as the app's successor, and restarts the app. If the app's log asks for it, the app then
// uses each of its keys once.
func (m *mapApp) handOver(bool) error {
	u := m.u
	u.shutDown()
	_, refused := u.w.asOperator("cluster", "registers", "--constraint", u.constraint(), "--name", app.HeirRegister+u.name, "--accept", u.w.policy.String())
	logged := len(u.logged())
	if err := m.start(0); err != nil { // a second signature is refused, and that does not matter
		return errors.Join(err, refused)
	}
	if u.postponed || strings.Contains(u.logged()[logged:], "make the build use each of its keys") {
		for _, e := range u.entries { // they are checked afterwards
			if u.pinned {
				_, _ = m.apps[0].Key(u.w.ctx(), "db", "aes-256")
			} else {
				_, _ = m.apps[0].Unseal(u.w.ctx(), e.sealed, nil)
			}
		}
	}
	return nil
}

// keyApp encrypts with App.Key.
type keyApp struct{ mapApp }

func newKeyApp(u *user) program { return &keyApp{mapApp{u: u}} }

func (k *keyApp) nameOf(index int) string { return path.Base(k.u.keys[index].name) }

func (k *keyApp) write(instance int, e *entry, newest bool) error {
	return k.put(instance, e, func(ctx context.Context, a *app.App) ([]byte, error) {
		key, err := reveal(a.Key(ctx, k.nameOf(e.key), "aes-256"))
		current, last, verr := a.KeyVersions(ctx, k.nameOf(e.key))
		if newest && verr == nil {
			current = last
			key, err = reveal(a.KeyAt(ctx, k.nameOf(e.key), "aes-256", last))
		}
		e.version = api.Version{Generation: api.FirstGeneration, Counter: current}
		return encrypt(key, e.text), errors.Join(err, verr)
	})
}

func (k *keyApp) read(entries []entry) ([]string, error) {
	return k.get(entries, func(ctx context.Context, a *app.App, e entry) ([]byte, error) {
		key, err := reveal(a.Key(ctx, k.nameOf(e.key), "aes-256"))
		return []byte(decrypt(key, e.sealed)), err
	})
}

func (k *keyApp) sayMoved(v api.Version) error {
	if err := k.start(0); err != nil {
		return err
	}
	return k.apps[0].MoveKey(k.u.w.ctx(), "db", v.Counter)
}

func (k *keyApp) steal(e entry, with loot) string { return decrypt(with.key.Reveal(), e.sealed) }

// sealApp encrypts with App.Seal.
type sealApp struct{ mapApp }

func newSealApp(u *user) program { return &sealApp{mapApp{u: u}} }

func (s *sealApp) write(instance int, e *entry, newest bool) error {
	if newest {
		s.u.awaitNotice()
	}
	return s.put(instance, e, func(ctx context.Context, a *app.App) ([]byte, error) {
		blob, err := a.Seal(ctx, []byte(e.text), nil)
		e.version = versionOfBlob(blob)
		return blob, err
	})
}

func (s *sealApp) read(entries []entry) ([]string, error) {
	return s.get(entries, func(ctx context.Context, a *app.App, e entry) ([]byte, error) { return a.Unseal(ctx, e.sealed, nil) })
}

func (s *sealApp) sayMoved(v api.Version) error {
	if err := s.start(0); err != nil {
		return err
	}
	return s.apps[0].MoveSealed(s.u.w.ctx(), v.Counter)
}

func (s *sealApp) steal(e entry, with loot) string { return with.unseal(e.sealed) }

func versionOfBlob(blob []byte) api.Version {
	h, _ := seal.Inspect(bytes.NewReader(blob)) // a refusal has no blob
	return api.Version{Generation: h.Version.Generation, Counter: h.Version.Counter}
}

// sealer uses package seal with a plain client, so it records no holds.
type sealer struct{ plain }

func newSealer(u *user) program { return sealer{plain{u}} }

func (s sealer) with(use func(*seal.Sealer)) {
	cluster := must(s.u.w.nodes.Client(s.u.place().TEE))
	defer cluster.Close()
	box := must(seal.New(seal.Config{Keys: cluster, Constraints: []string{s.u.policy()}, Name: s.u.name}))
	defer box.Close()
	use(box)
}

func (s sealer) write(_ int, e *entry, _ bool) (err error) {
	s.with(func(box *seal.Sealer) { e.sealed, err = box.Seal(s.u.w.ctx(), []byte(e.text), nil) })
	e.version = versionOfBlob(e.sealed)
	return err
}

func (s sealer) read(entries []entry) (texts []string, err error) {
	s.with(func(box *seal.Sealer) {
		texts, err = eachEntry(entries, func(e entry) (string, error) {
			text, err := box.Unseal(s.u.w.ctx(), e.sealed, nil)
			return string(text), err
		})
	})
	return texts, err
}

func (s sealer) sayMoved(v api.Version) error    { return s.u.signMoved(v) }
func (s sealer) steal(e entry, with loot) string { return with.unseal(e.sealed) }
