//go:build linux

package modeltest

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"strings"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
)

// program is one way of using keys, implemented as its guide describes. Each method starts the program's process if necessary.
type program interface {
	startInstance(instance int) error
	stopProcesses()
	// writeEntry encrypts an entry, with the key that the program gets by default, or with the newest version.
	writeEntry(instance int, e *entry, newest bool) error
	// readTexts returns the texts of the entries. A wrong key gives a different text, and a refusal gives an error.
	readTexts(entries []entry) ([]string, error)
	// declareMoved tells the cluster which version the data has.
	declareMoved(api.Version) error
	createBackup(file string) (backupFile, error)
	restoreFrom(backupFile) error
	// handOver lets the workload's old build offer its keys to the policy.
	// The argument again is true if the handover is repeated, because a recovery has lost the first one.
	handOver(again bool) error
	// stealEntry returns the text that an attacker gets from an entry with one stolen key.
	stealEntry(e entry, with stolenKey) (text string)
}

// workloadKind describes a program, and the properties that the oracle needs to know.
type workloadKind struct {
	name  string
	new   func(*workload) program
	image string    // its simulated image; empty for an app, which has its own
	keys  []keyName // the keys that encrypt its data

	followsRotations bool // it writes under the newest version by itself
	pinned           bool // the cluster pins its key version, and its data does not name that version
	hasStorage       bool // its entries are in a store or on a disk
	usesNewestRoot   bool // its owner moves it to the newest root generation, as version=newest does
	waitsBeforeMove  bool // its guide says to wait between a rotation and a move, for the other instances
	keepsRecord      bool // it keeps a key record with its data
	namesVersion     bool // its deployment names the version, so approvers cannot move it
	keyInStore       bool // a project that keeps no entries in its store, although that store may have the only copy of their key
	twoMaps          bool // every second entry is in another map, under a name that never moves
	twoInstances     bool // a second instance can write too
	withoutPolicy    bool // it starts without a policy, and needs a handover
}

type keyName struct{ name, purpose string }

var workloadKinds = []workloadKind{
	{name: "map", new: newMapApp, keys: appKeys("map"), followsRotations: true, hasStorage: true},
	{name: "appkey", new: newKeyApp, keys: appKeys("appkey", "key/db"), pinned: true, keepsRecord: true, hasStorage: true, twoInstances: true},
	{name: "appseal", new: newSealApp, keys: appKeys("appseal", "seal"), followsRotations: true, hasStorage: true, twoInstances: true},
	{name: "oldkey", new: newKeyApp, keys: appKeys("oldkey", "key/db"), pinned: true, keepsRecord: true, hasStorage: true, withoutPolicy: true},
	{name: "oldseal", new: newSealApp, keys: appKeys("oldseal", "seal", "seal/handed"), followsRotations: true, hasStorage: true, withoutPolicy: true},
	{name: "sealer", new: newSealer, image: guestImage, keys: []keyName{{"sealer", "aes-256"}}, followsRotations: true},
	{name: "kv", new: newProject, image: guestImage, keys: projectKeys("kv")[1:], followsRotations: true, hasStorage: true},
	{name: "projectkey", new: newProject, image: guestImage, keys: projectKeys("projectkey"), keepsRecord: true, hasStorage: true},
	{name: "dataless", new: newProject, image: guestImage, keys: projectKeys("dataless"), keepsRecord: true, pinned: true, twoInstances: true},
	{name: "disk", new: newDisk, image: guestImage, keys: []keyName{{"disk/data", "raw/32"}}, hasStorage: true},
	{name: "run", new: newRun, image: guestImage, keys: []keyName{{"run", "raw/32"}}, usesNewestRoot: true, pinned: true},
	{name: "oldrun", new: newRun, image: guestImage, keys: []keyName{{"oldrun", "raw/32"}}, usesNewestRoot: true, pinned: true, withoutPolicy: true},
	{name: "inbox", new: newInbox, image: guestImage, keys: []keyName{{"inbox", "age"}}, usesNewestRoot: true},
	{name: "transit", new: newTransit, image: guestImage, keys: []keyName{{"transit/cards", "aes-256"}}, waitsBeforeMove: true, followsRotations: true, twoInstances: true},
	{name: "secret", new: newSecrets, image: guestImage},
	{name: "twomaps", new: newKeyApp, keys: appKeys("twomaps", "key/db", "key/mail"), pinned: true, keepsRecord: true, hasStorage: true, twoMaps: true},
	{name: "nomap", new: newKeyApp, keys: appKeys("nomap", "key/db")[:1], pinned: true},
	{name: "recordrun", new: newRun, image: guestImage, keys: []keyName{{"recordrun", "raw/32"}}, usesNewestRoot: true, pinned: true, keepsRecord: true},
	{name: "versionrun", new: newVersionRun, image: guestImage, keys: []keyName{{"versionrun", "raw/32"}}, keepsRecord: true, namesVersion: true},
	{name: "releasedrun", new: newReleasedRun, image: guestImage, keys: []keyName{{"releasedrun", "raw/32"}}, usesNewestRoot: true, pinned: true, twoInstances: true},
	{name: "exact", new: newExactClient, image: guestImage, keys: []keyName{{"exact", "raw/32"}}, followsRotations: true, keepsRecord: true},
	{name: "haddata", new: newProject, image: guestImage, keys: projectKeys("haddata"), pinned: true, keepsRecord: true, keyInStore: true, twoInstances: true},
	{name: "olddataless", new: newProject, image: guestImage, keys: projectKeys("olddataless"), pinned: true, keepsRecord: true, keyInStore: true, twoInstances: true, withoutPolicy: true},
	{name: "oldproject", new: newProject, image: guestImage, keys: projectKeys("oldproject"), keepsRecord: true, hasStorage: true, withoutPolicy: true},
}

func (k *workloadKind) isProject() bool {
	return len(k.keys) > 0 && strings.HasPrefix(k.keys[0].name, "functions/")
}

// baseProgram provides the default methods for a program without a daemon or a handover. Its backup is the oracle's copy of the entries.
type baseProgram struct{ wl *workload }

var errUnsupported = errors.New("this workload cannot do that")

func (baseProgram) startInstance(int) error                 { return nil }
func (baseProgram) restoreFrom(backupFile) error            { return nil }
func (baseProgram) stopProcesses()                          {}
func (baseProgram) handOver(bool) error                     { return errUnsupported }
func (baseProgram) createBackup(string) (backupFile, error) { return backupFile{}, nil }

// backupFile is what the test knows of a backup.
type backupFile struct {
	file    string
	holder  string // as 'key retire' lists it; empty if the cluster does not know the backup
	counter uint64 // the oldest key version that the file needs, whose retirement makes it unreadable; 0 if only its entries need keys
}

// describeBackup reads a backup of stores.
func describeBackup(file string) (backupFile, error) {
	m, err := backup.ReadManifest(file)
	if err != nil {
		return backupFile{}, err
	}
	if len(m.Left) > 0 {
		return backupFile{}, errors.New(m.Left[0].Reason)
	}
	return backupFile{file, m.Owner() + "@" + m.Moment.Format("2006-01-02T15:04:05Z07:00"), m.OldestKey()}, nil
}

// restoreStores follows "Accept a backup" in docs/how-to/backups.md.
func (wl *workload) restoreStores(b backupFile) error {
	if _, err := wl.w.runClaviger("backup", "restore", b.file, wl.dir); err != nil {
		return err
	}
	refused := wl.w.asApprover("policy", "registers", policyName, "--accept-all", b.file) // refused, harmlessly, if no store has changed since
	if err := wl.startInstance(0); err != nil {
		return errors.Join(err, refused)
	}
	return nil
}

// pinnedVersion returns the version that the cluster has for the name of the workload's first key. A key that was handed over has the version
// that it had in its own build.
func (wl *workload) pinnedVersion() api.Version {
	ask := func(constraint string) api.VersionsReply {
		reply, _ := wl.w.adminClient.Versions(wl.w.callContext(), api.VersionsRequest{Constraint: constraint, Name: wl.keys[0].name}) // the policy may be lost
		return reply
	}
	reply := ask(wl.keyConstraint())
	if reply.HandedOver {
		reply = ask(wl.w.imageOf(wl.workloadKind, wl.firstBuild).Constraint())
	}
	return cmp.Or(api.Version{Generation: reply.Pinned.Generation, Counter: reply.Pinned.Counter}, wl.newestVersion())
}

func cipherOf(key []byte) cipher.AEAD {
	sum := sha256.Sum256(key)
	return must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(sum[:]))))
}

// encryptText puts an id of the key before the ciphertext. Only the oracle reads it.
func encryptText(key []byte, text string) []byte {
	id := sha256.Sum224(key)
	return cipherOf(key).Seal(id[:], nil, []byte(text), nil)
}

func keyIDOf(sealed []byte) string { return string(sealed[:min(len(sealed), sha256.Size224)]) }

// decryptText returns "" if the key is wrong.
func decryptText(key, sealed []byte) string {
	text, _ := cipherOf(key).Open(nil, nil, sealed[len(keyIDOf(sealed)):], nil)
	return string(text)
}

// eachEntry reads entries one by one, up to the first refusal.
func eachEntry(entries []entry, read func(entry) (string, error)) (texts []string, err error) {
	for _, e := range entries {
		text, err := read(e)
		if err != nil {
			return texts, err
		}
		texts = append(texts, text)
	}
	return texts, nil
}

// process is a daemon that runs in a goroutine.
type process struct {
	cancel context.CancelFunc
	ended  chan struct{}
	err    error
}

// startProcess returns when run has called ready, or has failed. It stops a process that is not ready within callTimeout.
func (w *world) startProcess(run func(ctx context.Context, ready func()) error) (*process, error) {
	ctx, cancel := context.WithCancel(context.Background())
	p, ready := &process{cancel: cancel, ended: make(chan struct{})}, make(chan struct{})
	go func() {
		defer close(p.ended)
		p.err = run(ctx, func() { close(ready) })
	}()
	select {
	case <-ready:
		return p, nil
	case <-p.ended:
	case <-w.callContext().Done():
	}
	p.cancelAndWait()
	return nil, errors.Join(errors.New("the process does not start"), p.err)
}

func (p *process) isRunning() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

func (p *process) cancelAndWait() {
	if p != nil {
		p.cancel()
		<-p.ended
	}
}

// revealKey converts the result of a key request to bytes.
func revealKey(key secret.Key, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return key.Reveal(), nil
}

// instanceDir is the folder of an instance. Only the first one has stores.
func (wl *workload) instanceDir(instance int) string {
	return wl.dir + strings.Repeat("-second", instance)
}
