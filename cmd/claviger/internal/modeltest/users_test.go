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
	start(instance int) error
	stop()
	// write encrypts an entry, with the key that the program gets by default, or with the newest version.
	write(instance int, e *entry, newest bool) error
	// read returns the texts of the entries. A wrong key gives a different text, and a refusal gives an error.
	read(entries []entry) ([]string, error)
	// sayMoved tells the cluster which version the data has.
	sayMoved(api.Version) error
	backup(file string) (backupFile, error)
	restore(backupFile) error
	// handOver lets the workload's old build offer its keys to the policy. Again means that a recovery has lost the first handover.
	handOver(again bool) error
	// steal returns the text that an attacker gets from an entry with one stolen key.
	steal(e entry, with loot) (text string)
}

// userKind describes a program, and the properties that the oracle needs to know.
type userKind struct {
	name  string
	new   func(*user) program
	image string    // its simulated image; empty for an app, which has its own
	keys  []keyName // the keys that encrypt its data

	follows       bool // it writes under the newest version by itself
	pinned        bool // the cluster pins its key version, and its data does not name that version
	container     bool // its entries are in a store or on a disk
	generations   bool // its owner moves it to the newest root generation, as version=newest does
	lags          bool // its guide says to wait between a rotation and a move, for the other instances
	recorded      bool // it keeps a key record with its data
	numbered      bool // its deployment names the version, so approvers cannot move it
	keyInStore    bool // its entries are outside, but a store may have the only copy of their key
	twoMaps       bool // every second entry is in another map, under a name that never moves
	twoInstances  bool // a second instance can write too
	withoutPolicy bool // it starts without a policy, and needs a handover
}

type keyName struct{ name, purpose string }

var userKinds = []userKind{
	{name: "map", new: newMapApp, keys: appKeys("map"), follows: true, container: true},
	{name: "appkey", new: newKeyApp, keys: appKeys("appkey", "key/db"), pinned: true, recorded: true, container: true, twoInstances: true},
	{name: "appseal", new: newSealApp, keys: appKeys("appseal", "seal"), follows: true, container: true, twoInstances: true},
	{name: "oldkey", new: newKeyApp, keys: appKeys("oldkey", "key/db"), pinned: true, recorded: true, container: true, withoutPolicy: true},
	{name: "oldseal", new: newSealApp, keys: appKeys("oldseal", "seal", "seal/handed"), follows: true, container: true, withoutPolicy: true},
	{name: "sealer", new: newSealer, image: guestImage, keys: []keyName{{"sealer", "aes-256"}}, follows: true},
	{name: "kv", new: newProject, image: guestImage, keys: projectKeys("kv")[1:], follows: true, container: true},
	{name: "projectkey", new: newProject, image: guestImage, keys: projectKeys("projectkey"), recorded: true, container: true},
	{name: "dataless", new: newProject, image: guestImage, keys: projectKeys("dataless"), recorded: true, pinned: true, twoInstances: true},
	{name: "disk", new: newDisk, image: guestImage, keys: []keyName{{"disk/data", "raw/32"}}, container: true},
	{name: "run", new: newRun, image: guestImage, keys: []keyName{{"run", "raw/32"}}, generations: true, pinned: true},
	{name: "oldrun", new: newRun, image: guestImage, keys: []keyName{{"oldrun", "raw/32"}}, generations: true, pinned: true, withoutPolicy: true},
	{name: "inbox", new: newInbox, image: guestImage, keys: []keyName{{"inbox", "age"}}, generations: true},
	{name: "transit", new: newTransit, image: guestImage, keys: []keyName{{"transit/cards", "aes-256"}}, lags: true, follows: true, twoInstances: true},
	{name: "secret", new: newSecrets, image: guestImage},
	{name: "twomaps", new: newKeyApp, keys: appKeys("twomaps", "key/db", "key/mail"), pinned: true, recorded: true, container: true, twoMaps: true},
	{name: "nomap", new: newKeyApp, keys: appKeys("nomap", "key/db")[:1], pinned: true},
	{name: "recordrun", new: newRun, image: guestImage, keys: []keyName{{"recordrun", "raw/32"}}, generations: true, pinned: true, recorded: true},
	{name: "versionrun", new: newVersionRun, image: guestImage, keys: []keyName{{"versionrun", "raw/32"}}, recorded: true, numbered: true},
	{name: "releasedrun", new: newReleasedRun, image: guestImage, keys: []keyName{{"releasedrun", "raw/32"}}, generations: true, pinned: true, twoInstances: true},
	{name: "exact", new: newExactClient, image: guestImage, keys: []keyName{{"exact", "raw/32"}}, follows: true, recorded: true},
	{name: "haddata", new: newProject, image: guestImage, keys: projectKeys("haddata"), pinned: true, recorded: true, keyInStore: true, twoInstances: true},
	{name: "olddataless", new: newProject, image: guestImage, keys: projectKeys("olddataless"), pinned: true, recorded: true, keyInStore: true, twoInstances: true, withoutPolicy: true},
	{name: "oldproject", new: newProject, image: guestImage, keys: projectKeys("oldproject"), recorded: true, container: true, withoutPolicy: true},
}

func (k *userKind) isProject() bool {
	return len(k.keys) > 0 && strings.HasPrefix(k.keys[0].name, "functions/")
}

// plain provides the default methods for a program without a daemon or a handover. Its backup is the oracle's copy of the entries.
type plain struct{ u *user }

var errCannot = errors.New("this workload cannot do that")

func (plain) start(int) error                   { return nil }
func (plain) restore(backupFile) error          { return nil }
func (plain) stop()                             {}
func (plain) handOver(bool) error               { return errCannot }
func (plain) backup(string) (backupFile, error) { return backupFile{}, nil }

// backupFile is what the test knows of a backup.
type backupFile struct {
	file    string
	holder  string // as 'key retire' lists it; empty if the cluster does not know the backup
	counter uint64 // retiring this counter makes it unreadable; 0 if that depends only on the entries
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
func (u *user) restoreStores(b backupFile) error {
	if _, err := u.w.claviger("backup", "restore", b.file, u.dir); err != nil {
		return err
	}
	refused := u.w.sign("policy", "registers", policyName, "--accept-all", b.file) // refused, harmlessly, if no store has changed since
	if err := u.start(0); err != nil {
		return errors.Join(err, refused)
	}
	return nil
}

// pinnedVersion returns the version that the cluster has for the name of the user's first key. A key that was handed over has the version
// that it had in its own build.
func (u *user) pinnedVersion() api.Version {
	ask := func(constraint string) api.VersionsReply {
		reply, _ := u.w.people.Versions(u.w.ctx(), api.VersionsRequest{Constraint: constraint, Name: u.keys[0].name}) // the policy may be lost
		return reply
	}
	reply := ask(u.constraint())
	if reply.HandedOver {
		reply = ask(u.w.imageOf(u.userKind, u.firstBuild).Constraint())
	}
	return cmp.Or(api.Version{Generation: reply.Pinned.Generation, Counter: reply.Pinned.Counter}, u.newestVersion())
}

func cipherOf(key []byte) cipher.AEAD {
	sum := sha256.Sum256(key)
	return must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(sum[:]))))
}

// encrypt puts an id of the key before the ciphertext. Only the oracle reads it.
func encrypt(key []byte, text string) []byte {
	id := sha256.Sum224(key)
	return cipherOf(key).Seal(id[:], nil, []byte(text), nil)
}

func keyIDOf(sealed []byte) string { return string(sealed[:min(len(sealed), sha256.Size224)]) }

// decrypt returns "" if the key is wrong.
func decrypt(key, sealed []byte) string {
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
	case <-w.ctx().Done():
	}
	p.stop()
	return nil, errors.Join(errors.New("the process does not start"), p.err)
}

func (p *process) runs() bool {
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

func (p *process) stop() {
	if p != nil {
		p.cancel()
		<-p.ended
	}
}

// reveal converts the result of a key request to bytes.
func reveal(key secret.Key, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return key.Reveal(), nil
}

// instanceDir is the folder of an instance. Only the first one has stores.
func (u *user) instanceDir(instance int) string { return u.dir + strings.Repeat("-second", instance) }
