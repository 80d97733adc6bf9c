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
func (wl *workload) recordFile() string {
	for _, name := range []string{backup.KeyMapName(wl.name) + ".a", recordName} {
		if _, err := os.Stat(filepath.Join(wl.dir, name)); err == nil {
			return filepath.Join(wl.dir, name)
		}
	}
	return ""
}

// copyRecord saves the workload's first key record, so that a malicious host can replay it later.
func (wl *workload) copyRecord() {
	if file := wl.recordFile(); file != "" && wl.oldRecord == nil {
		wl.oldRecord = must(os.ReadFile(file))
	}
}

// tamperWithRecord stops the workload, and lets the host change its record.
func (wl *workload) tamperWithRecord(change func(file string) error) bool {
	wl.shutDown()
	if file := wl.recordFile(); file == "" || change(file) != nil {
		return false
	}
	wl.w.countEvent(countTampered + wl.name)
	wl.risk.noRecord, wl.risk.disturbed = true, true
	return true
}

func (wl *workload) deleteRecord() bool { return wl.tamperWithRecord(os.Remove) }

func (wl *workload) replayRecord() bool {
	return wl.oldRecord != nil && wl.tamperWithRecord(func(file string) error { return os.WriteFile(file, wl.oldRecord, 0o600) })
}

// swapRecord replaces a program's record by that of another name, and an app's key map by another map.
func (wl *workload) swapRecord() bool {
	return wl.tamperWithRecord(func(file string) error {
		other := wl.mapFile(0)
		if !wl.hasStorage {
			other = wl.w.pathOf(wl.w.newName("record"))
			_, _ = wl.runInGuest("run", noWaiting, "--key", "other=key,record="+other, anyProgram) // a refusal leaves no file
		}
		content, err := os.ReadFile(other)
		if err != nil {
			return err
		}
		return os.WriteFile(file, content, 0o600)
	})
}

// moveByOldBuild imitates App.MoveKey in a release without key records: the hold moves, and the key map stays as it was.
func (wl *workload) moveByOldBuild() bool {
	wl.shutDown()
	file := wl.recordFile()
	if file == "" || !wl.hasRecord(0) {
		return false
	}
	before := must(os.ReadFile(file))
	if !wl.reencryptEntries(false) {
		return false
	}
	wl.shutDown()
	failOnError(os.WriteFile(file, before, 0o600))
	wl.risk.moveUnseen, wl.risk.disturbed = true, true
	return true
}

func (wl *workload) withClient(use func(*client.Client)) {
	cluster := must(wl.w.nodes.Client(wl.launchBuild().TEE))
	defer cluster.Close()
	use(cluster)
}

// exactClient uses kds/client. It stores the counter and root of the reply with each entry, and demands them to read it.
type exactClient struct{ baseProgram }

func newExactClient(wl *workload) program { return exactClient{baseProgram{wl}} }

func (x exactClient) requestKey(cluster *client.Client, e *entry) ([]byte, error) {
	wl := x.wl
	key, reply, err := cluster.Key(wl.w.callContext(), api.KeyRequest{
		Constraint: wl.configuredPolicy(), Name: wl.name, Purpose: wl.keys[0].purpose, Version: api.Version{Generation: api.FirstGeneration, Counter: e.version.Counter}, Root: e.root,
		Newest: true, // for a new entry
	})
	e.version, e.root = api.Version{Generation: api.FirstGeneration, Counter: reply.Version.Counter}, reply.Root
	return revealKey(key, err)
}

func (x exactClient) writeEntry(_ int, e *entry, _ bool) (err error) {
	var key []byte
	e.version, e.root = api.Version{}, api.ID{}
	x.wl.withClient(func(cluster *client.Client) { key, err = x.requestKey(cluster, e) })
	e.sealed = encryptText(key, e.text)
	return err
}

func (x exactClient) readTexts(entries []entry) (texts []string, err error) {
	x.wl.withClient(func(cluster *client.Client) {
		texts, err = eachEntry(entries, func(e entry) (string, error) {
			key, err := x.requestKey(cluster, &e)
			return decryptText(key, e.sealed), err
		})
	})
	return texts, err
}

func (x exactClient) declareMoved(v api.Version) error { return x.wl.signMoved(v) }
func (x exactClient) stealEntry(e entry, with stolenKey) string {
	return decryptText(with.key.Reveal(), e.sealed)
}

// versionRun follows docs/how-to/rotation.md: its deployment names a version, and a key record is beside its data.
type versionRun struct {
	runProgram
	version uint64 // a restore of the data does not change it
}

func newVersionRun(wl *workload) program {
	return &versionRun{runProgram{baseProgram{wl}}, wl.w.liveVersions().Counter}
}

// runDeployment starts the program and returns its key. If next is not zero, it also requests that version, as for a re-encryption, and returns
// that key instead.
func (r *versionRun) runDeployment(next uint64) ([]byte, error) {
	wl := r.wl
	args := []string{"run", noWaiting, "--key", fmt.Sprintf("%s=key,version=%d,record=%s", wl.name, r.version, filepath.Join(wl.dir, recordName))}
	file := "key"
	if next > 0 {
		file = "new"
		args = append(args, "--key", fmt.Sprintf("%s=new,version=%d", wl.name, next))
	}
	files, err := wl.runInGuest(append(args, anyProgram)...)
	return files[file], err
}

func (r *versionRun) startInstance(int) error {
	_, err := r.runDeployment(0)
	return err
}

func (r *versionRun) writeEntry(_ int, e *entry, newest bool) error {
	var next uint64
	if newest {
		next = r.wl.w.liveVersions().Counter
	}
	key, err := r.runDeployment(next)
	e.sealed = encryptText(key, e.text)
	e.version = api.Version{Generation: api.FirstGeneration, Counter: cmp.Or(next, r.version)}
	return err
}

func (r *versionRun) readTexts(entries []entry) ([]string, error) {
	key, err := r.runDeployment(0)
	return eachEntry(entries, func(e entry) (string, error) { return decryptText(key, e.sealed), err })
}

// declareMoved ends a re-encryption: the program removes its record, and the next deployment has only the new version.
func (r *versionRun) declareMoved(v api.Version) error {
	if _, err := r.runDeployment(v.Counter); err != nil {
		return err
	}
	failOnError(os.Remove(filepath.Join(r.wl.dir, recordName)))
	r.version = v.Counter
	failOnError(r.startInstance(0))
	_ = r.wl.signMoved(v) // after a refusal, the inventory only keeps the old version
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
	o.w.countEvent(countRemedy + "the version that a refusal names")
	return true
}

// releasedRun imitates 'claviger run' of a release without key records. It sends and reads only the fields of API revision 14.
type releasedRun struct{ runProgram }

func newReleasedRun(wl *workload) program { return releasedRun{runProgram{baseProgram{wl}}} }

func (r releasedRun) requestKey() (key []byte, err error) {
	wl := r.wl
	wl.withClient(func(cluster *client.Client) {
		var now api.HoldReply
		request := api.HoldRequest{Constraint: wl.configuredPolicy(), Holder: api.Holder{Kind: api.HolderProgram, Name: wl.name}}
		if now, err = cluster.Hold(wl.w.callContext(), request); err == nil && (now.Unconfirmed || (now.Hold.Counter == 0 && now.Offered != nil)) {
			err = fmt.Errorf("key %s waits for the approvers", wl.name)
		}
		if err == nil && now.Hold.Counter == 0 {
			request.Set, request.If = &api.Hold{Generation: now.Live.Generation, Counter: now.Live.Counter}, &api.Hold{}
			now, err = cluster.Hold(wl.w.callContext(), request)
			wl.risk.unguarded = true // such a build pins the newest version, whatever the cluster knows of a loss
		}
		if err == nil {
			version := api.Version{Generation: now.Hold.Generation, Counter: now.Hold.Counter}
			got, _, refused := cluster.Key(wl.w.callContext(), api.KeyRequest{Constraint: wl.configuredPolicy(), Name: wl.name, Purpose: wl.keys[0].purpose, Held: true, Version: version})
			key, err = revealKey(got, refused)
		}
	})
	return key, err
}

func (r releasedRun) startInstance(int) error {
	_, err := r.requestKey()
	return err
}

// writeEntry uses the old build at the first instance, and the current one at the second.
func (r releasedRun) writeEntry(instance int, e *entry, newest bool) error {
	if instance > 0 || newest {
		return r.runProgram.writeEntry(instance, e, newest)
	}
	key, err := r.requestKey()
	e.sealed, e.version = encryptText(key, e.text), r.wl.pinnedVersion()
	return err
}

func (r releasedRun) readTexts(entries []entry) ([]string, error) {
	key, err := r.requestKey()
	return eachEntry(entries, func(e entry) (string, error) { return decryptText(key, e.sealed), err })
}
