//go:build linux

package modeltest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"filippo.io/age"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/node"
)

// followsRecoveries reports whether the workload's data may depend on the root of a recovery without a rotation. These are the
// documented exceptions to property 4.
func (wl *workload) followsRecoveries() bool {
	return wl.withoutPolicy || wl.choseRoot || wl.name == "releasedrun"
}

// checkRootOf checks property 4 for a new entry. It skips the check if a process may still have a key of a replaced root in memory.
func (wl *workload) checkRootOf(e entry) {
	w := wl.w
	if wl.followsRecoveries() || w.currentPolicy == nil || w.past.twoRoots || wl.stale || e.version.Counter == 0 {
		return
	}
	if root := w.rootOf(e.version.Counter); e.version.Generation > root {
		panic(failure{fmt.Errorf("%w: %s has written version %s, and that counter has root %d", errNewRoot, wl.name, versionText(e.version), root)})
	}
}

// slotVersion returns the version of the disk's only key slot.
func (d *disk) slotVersion() api.Version {
	h := must(luks.Read(d.devicePath()))
	defer h.Close()
	slots := must(h.Check(d.wl.w.callContext())).Slots
	if len(slots) != 1 {
		failOnError(fmt.Errorf("the disk has %d key slots", len(slots)))
	}
	return slots[0].Version
}

// checkSlot checks the fourth property after a disk was formatted or copied. A disk also never moves to an older root.
func (d *disk) checkSlot(before api.Version) {
	now := d.slotVersion()
	want := max(before.Generation, d.wl.w.rootOf(now.Counter))
	if now.Generation != want {
		panic(failure{fmt.Errorf("%w: the disk went from version %s to %s, and not to root %d", errNewRoot, versionText(before), versionText(now), want)})
	}
}

// restoreAgain repeats the last restore from the same copy, without the roots that were made since. The operators do so only if no
// signed statement and no workload's owner has chosen one of these roots. Then nothing may be lost.
func (w *world) restoreAgain() bool {
	from := w.past.restored
	if from.dir == "" || w.past.twoRoots || slices.ContainsFunc(w.workloads, (*workload).followsRecoveries) {
		return false
	}
	for _, root := range w.past.roots {
		if root > from.generation {
			return false
		}
	}
	before := must(w.adminClient.Cluster(w.callContext()))
	w.recoverWithout(node.WrappedPattern, from, true) // the archive stays, and shows which epochs were used
	after := must(w.adminClient.Cluster(w.callContext()))
	if after.Epoch <= before.Epoch || slices.Contains(after.GenerationIDs, before.GenerationIDs[before.Generation-1]) {
		failOnError(errors.New("the second restore has not abandoned the root of the first"))
	}
	return true
}

// Data that any kind of workload writes between two restores from the same snapshot stays readable after the second restore.
func TestSecondRestoreLosesNoData(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	texts := []string{
		"write disk; copy-node; recover-from-copy; copy-disk disk; restore-again",
		"write disk; copy-node; recover-from-copy; repair; rotate; copy-disk disk; restore-again",
		"recover; rotate; copy-node; recover-from-copy; repair; write disk; write sealer; write appseal; restore-again",
	}
	for _, kind := range workloadKinds {
		if wl := (workload{workloadKind: &kind}); !wl.followsRecoveries() {
			texts = append(texts, "recover-from-copy; repair; write "+kind.name+"; restore-again")
		}
	}
	for _, text := range texts {
		done := tally{}
		err := playSequence(t, parseSequence(t, text), done, nil)
		wroteAll := done[countStep+"write"] == strings.Count(text, "write ")
		if err != nil || !wroteAll || done[countStep+"restore-again"] == 0 || done[countAudited] == 0 {
			t.Errorf("%s: error %v, want all writes, the second restore and the final audit to succeed:\n%s", text, err, done)
		}
	}
}

// inWorld runs a scripted test in a new world with one workload.
func inWorld(t *testing.T, name string, scene func(*world, *workload)) {
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			switch caught := recover().(type) {
			case nil:
			case failure:
				t.Error(caught.error)
			default:
				panic(caught)
			}
		}()
		w := newWorld(t, parseSequence(t, "write "+name), tally{}, nil)
		scene(w, w.workloadNamed(name))
	})
}

// keyOfNewestRoot requests a key as release 0.10.0 did for a new disk or blob, which selects the newest root.
func (wl *workload) keyOfNewestRoot() (key secret.Key, reply api.KeyReply) {
	wl.withClient(func(cluster *client.Client) {
		var err error
		key, reply, err = cluster.Key(wl.w.callContext(), api.KeyRequest{Constraint: wl.keyConstraint(), Name: wl.keys[0].name, Purpose: wl.keys[0].purpose, Held: true, Newest: true})
		failOnError(err)
	})
	return key, reply
}

// formatAsReleased formats the disk as release 0.10.0 did.
func (d *disk) formatAsReleased() {
	ctx := d.wl.w.callContext()
	createEmptyDisk(d.devicePath())
	key, reply := d.wl.keyOfNewestRoot()
	h := must(luks.Format(ctx, d.devicePath(), luks.Binding{ClusterID: reply.ClusterID, Constraint: reply.Constraint, Name: reply.Name, Purpose: reply.Purpose, Version: reply.Version}, key, luks.Layout{}))
	defer h.Close()
	failOnError(must(h.Check(ctx)).Finish(ctx))
	d.counter = reply.Version.Counter
}

// copyTo copies the disk, and checks the version that opens the new one.
func (d *disk) copyTo(want string, flags ...string) {
	failOnError(d.replaceByCopy(flags...))
	if got := versionText(d.slotVersion()); got != want {
		failOnError(fmt.Errorf("the copy %s has version %s, want %s", flags, got, want))
	}
	must(d.wl.runInGuest("disk", "test", d.devicePath(), "data"))
}

func TestCopyNeverLowersTheRootOfAReleasedDisk(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	inWorld(t, "disk", func(w *world, wl *workload) {
		d := wl.program.(*disk)
		w.recoverFrom(w.past.last, true)
		w.repairLoss(false)
		d.formatAsReleased()
		d.copyTo("2.1")
		w.rotateKeys() // it stays on root 1, because the recovery has lost entries
		d.copyTo("2.2")
		w.recoverAll()
		d.copyTo("2.2")
		w.rotateKeys()
		d.copyTo("3.3")
	})
}

func TestOnlyACopyMovesADiskWithoutAPolicyToANewRoot(t *testing.T) {
	testtier.Long(t)
	wrapCryptsetup(t)
	inWorld(t, "disk", func(w *world, wl *workload) {
		d := wl.program.(*disk)
		wl.ownBuild = 1
		d.formatAsReleased()
		w.recoverAll()
		failOnError(d.startInstance(0))
		if got := versionText(d.slotVersion()); got != "1.1" {
			failOnError(fmt.Errorf("a boot has left version %s, want 1.1", got))
		}
		d.copyTo("2.1")
		image := wl.keyConstraint()
		wl.ownBuild = 0
		d.copyTo("2.1", "--from", image) // it now belongs to the policy, whose version has root 1
	})
}

// newestRoot gives a Sealer the keys that release 0.10.0 got.
type newestRoot struct{ wl *workload }

func (n newestRoot) Key(context.Context, api.KeyRequest) (secret.Key, api.KeyReply, error) {
	key, reply := n.wl.keyOfNewestRoot()
	return key, reply, nil
}

func TestReleasedBlobOfANewerRootOpens(t *testing.T) {
	testtier.Long(t)
	inWorld(t, "appseal", func(w *world, wl *workload) {
		w.recoverAll()
		wl.addEntry(0)
		released := must(seal.New(seal.Config{Keys: newestRoot{wl}, Constraints: []string{w.constraint}, Name: wl.keys[0].name}))
		defer released.Close()
		blob := must(released.Seal(w.callContext(), []byte("old"), nil))
		text := must(wl.program.(*sealApp).apps[0].Unseal(w.callContext(), blob, nil))
		got := fmt.Sprintf("%s of %s, new of %s", text, versionText(versionOfBlob(blob)), versionText(wl.entries[0].version))
		if want := "old of 2.1, new of 1.1"; got != want {
			failOnError(fmt.Errorf("blobs: %s; want %s", got, want))
		}
	})
}

// A sender may encrypt for a name before its program has started. After a recovery, the command and the program must agree on the root.
func TestPublicKeyOfAnUnusedNameIsThatOfItsProgram(t *testing.T) {
	testtier.Long(t)
	inWorld(t, "inbox", func(w *world, wl *workload) {
		w.recoverAll()
		predicted := must(w.runClaviger("key", "public", "--age", "--name", wl.name, "--policy", w.constraint))
		identities := must(age.ParseIdentities(bytes.NewReader(must(wl.program.(inbox).requestKey("")))))
		if got := identities[0].(*age.X25519Identity).Recipient().String(); got != strings.TrimSpace(predicted) {
			failOnError(fmt.Errorf("the program has %s, and 'key public' has printed %s", got, predicted))
		}
	})
}
