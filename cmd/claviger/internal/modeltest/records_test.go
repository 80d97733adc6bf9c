//go:build linux

package modeltest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// recordName is the file of the setting record=.
const recordName = "key.record"

// recordFile returns the file with the workload's key record, which for an app is its key map. It returns "" if there is none yet.
func (u *user) recordFile() string {
	for _, name := range []string{backup.KeyMapName(u.name) + ".a", recordName} {
		if _, err := os.Stat(filepath.Join(u.dir, name)); err == nil {
			return filepath.Join(u.dir, name)
		}
	}
	return ""
}

// copyRecord saves the workload's first key record, so that a malicious host can replay it later.
func (u *user) copyRecord() {
	if file := u.recordFile(); file != "" && u.oldRecord == nil {
		u.oldRecord = must(os.ReadFile(file))
	}
}

// tamper stops the workload, and lets the host change its record.
func (u *user) tamper(change func(file string) error) bool {
	u.shutDown()
	if file := u.recordFile(); file == "" || change(file) != nil {
		return false
	}
	u.w.count(countTampered + u.name)
	u.risk.noRecord, u.risk.disturbed = true, true
	return true
}

func (u *user) deleteRecord() bool { return u.tamper(os.Remove) }

func (u *user) replayRecord() bool {
	return u.oldRecord != nil && u.tamper(func(file string) error { return os.WriteFile(file, u.oldRecord, 0o600) })
}

// swapRecord replaces a program's record by that of another name, and an app's key map by another map.
func (u *user) swapRecord() bool {
	return u.tamper(func(file string) error {
		other := u.mapFile(0)
		if !u.container {
			other = u.w.path(u.w.newName("record"))
			_, _ = u.guest("run", noWaiting, "--key", "other=key,record="+other, anyProgram) // a refusal leaves no file
		}
		content, err := os.ReadFile(other)
		if err != nil {
			return err
		}
		return os.WriteFile(file, content, 0o600)
	})
}

// moveByOldBuild imitates App.MoveKey in a release without key records: the hold moves, and the key map stays as it was.
func (u *user) moveByOldBuild() bool {
	u.shutDown()
	file := u.recordFile()
	if file == "" || !u.hasRecord(0) {
		return false
	}
	before := must(os.ReadFile(file))
	if !u.encryptAgain(false) {
		return false
	}
	u.shutDown()
	check(os.WriteFile(file, before, 0o600))
	u.risk.moveUnseen, u.risk.disturbed = true, true
	return true
}

func (u *user) withClient(use func(*client.Client)) {
	cluster := must(u.w.nodes.Client(u.place().TEE))
	defer cluster.Close()
	use(cluster)
}

// exactClient uses kds/client. It stores the counter and root of the reply with each entry, and demands them to read it.
type exactClient struct{ plain }

func newExactClient(u *user) program { return exactClient{plain{u}} }

func (x exactClient) key(cluster *client.Client, e *entry) ([]byte, error) {
	u := x.u
	key, reply, err := cluster.Key(u.w.ctx(), api.KeyRequest{
		Constraint: u.policy(), Name: u.name, Purpose: u.keys[0].purpose, Version: api.Version{Generation: api.FirstGeneration, Counter: e.version.Counter}, Root: e.root,
	})
	e.version, e.root = api.Version{Generation: api.FirstGeneration, Counter: reply.Version.Counter}, reply.Root
	return reveal(key, err)
}

func (x exactClient) write(_ int, e *entry, _ bool) (err error) {
	var key []byte
	e.version, e.root = api.Version{}, api.ID{}
	x.u.withClient(func(cluster *client.Client) { key, err = x.key(cluster, e) })
	e.sealed = encrypt(key, e.text)
	return err
}

func (x exactClient) read(entries []entry) (texts []string, err error) {
	x.u.withClient(func(cluster *client.Client) {
		texts, err = eachEntry(entries, func(e entry) (string, error) {
			key, err := x.key(cluster, &e)
			return decrypt(key, e.sealed), err
		})
	})
	return texts, err
}

func (x exactClient) sayMoved(v api.Version) error    { return x.u.signMoved(v) }
func (x exactClient) steal(e entry, with loot) string { return decrypt(with.key.Reveal(), e.sealed) }

// versionRun follows docs/how-to/rotation.md: its deployment names a version, and a key record is beside its data.
type versionRun struct {
	runProgram
	version uint64 // a restore of the data does not change it
}

func newVersionRun(u *user) program { return &versionRun{runProgram{plain{u}}, u.w.live().Counter} }

// run starts the program and returns its key. If next is not zero, it also requests that version, as for a re-encryption, and returns
// that key instead.
func (r *versionRun) run(next uint64) ([]byte, error) {
	u := r.u
	args := []string{"run", noWaiting, "--key", fmt.Sprintf("%s=key,version=%d,record=%s", u.name, r.version, filepath.Join(u.dir, recordName))}
	file := "key"
	if next > 0 {
		file = "new"
		args = append(args, "--key", fmt.Sprintf("%s=new,version=%d", u.name, next))
	}
	files, err := u.guest(append(args, anyProgram)...)
	return files[file], err
}

func (r *versionRun) start(int) error {
	_, err := r.run(0)
	return err
}

func (r *versionRun) write(_ int, e *entry, newest bool) error {
	var next uint64
	if newest {
		next = r.u.w.live().Counter
	}
	key, err := r.run(next)
	e.sealed = encrypt(key, e.text)
	e.version = api.Version{Generation: api.FirstGeneration, Counter: cmp.Or(next, r.version)}
	return err
}

func (r *versionRun) read(entries []entry) ([]string, error) {
	key, err := r.run(0)
	return eachEntry(entries, func(e entry) (string, error) { return decrypt(key, e.sealed), err })
}

// sayMoved ends a re-encryption: the program removes its record, and the next deployment has only the new version.
func (r *versionRun) sayMoved(v api.Version) error {
	if _, err := r.run(v.Counter); err != nil {
		return err
	}
	check(os.Remove(filepath.Join(r.u.dir, recordName)))
	r.version = v.Counter
	check(r.start(0))
	_ = r.u.signMoved(v) // after a refusal, the inventory only keeps the old version
	return nil
}

// namedVersion matches the error of a deployment whose version differs from that of its data.
var namedVersion = regexp.MustCompile(`(?:Start the program|keeps the record) with version=(\d+)(,|$)`)

func (o *owner) deployVersionNamedIn(refusal string) bool {
	r, numbered := o.program.(*versionRun)
	found := namedVersion.FindStringSubmatch(strings.Join(strings.Fields(refusal), " "))
	if !numbered || found == nil {
		return false
	}
	r.version = must(strconv.ParseUint(found[1], 10, 64))
	o.w.count(countRemedy + "the version that a refusal names")
	return true
}

// releasedRun imitates 'claviger run' of a release without key records. It sends and reads only the fields of API revision 14.
type releasedRun struct{ runProgram }

func newReleasedRun(u *user) program { return releasedRun{runProgram{plain{u}}} }

func (r releasedRun) key() (key []byte, err error) {
	u := r.u
	u.withClient(func(cluster *client.Client) {
		var now api.HoldReply
		request := api.HoldRequest{Constraint: u.policy(), Holder: api.Holder{Kind: api.HolderProgram, Name: u.name}}
		if now, err = cluster.Hold(u.w.ctx(), request); err == nil && (now.Unconfirmed || (now.Hold.Counter == 0 && now.Offered != nil)) {
			err = fmt.Errorf("key %s waits for the approvers", u.name)
		}
		if err == nil && now.Hold.Counter == 0 {
			request.Set, request.If = &api.Hold{Generation: now.Live.Generation, Counter: now.Live.Counter}, &api.Hold{}
			now, err = cluster.Hold(u.w.ctx(), request)
			u.risk.unguarded = true // such a build pins the newest version, whatever the cluster knows of a loss
		}
		if err == nil {
			version := api.Version{Generation: now.Hold.Generation, Counter: now.Hold.Counter}
			got, _, refused := cluster.Key(u.w.ctx(), api.KeyRequest{Constraint: u.policy(), Name: u.name, Purpose: u.keys[0].purpose, Held: true, Version: version})
			key, err = reveal(got, refused)
		}
	})
	return key, err
}

func (r releasedRun) start(int) error {
	_, err := r.key()
	return err
}

// write uses the old build at the first instance, and the current one at the second.
func (r releasedRun) write(instance int, e *entry, newest bool) error {
	if instance > 0 || newest {
		return r.runProgram.write(instance, e, newest)
	}
	key, err := r.key()
	e.sealed, e.version = encrypt(key, e.text), r.u.pinnedVersion()
	return err
}

func (r releasedRun) read(entries []entry) ([]string, error) {
	key, err := r.key()
	return eachEntry(entries, func(e entry) (string, error) { return decrypt(key, e.sealed), err })
}
