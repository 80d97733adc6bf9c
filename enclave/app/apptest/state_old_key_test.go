package apptest

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// keptKey answers every request with one earlier reply.
type keptKey struct {
	seal.Keys
	raw   []byte
	reply api.KeyReply
}

func (k *keptKey) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	if k.raw == nil {
		key, reply, err := k.Keys.Key(ctx, req)
		if err != nil {
			return key, reply, err
		}
		k.raw, k.reply = key.Reveal(), reply
	}
	key, err := secret.New(append([]byte(nil), k.raw...))
	return key, k.reply, err
}

// keepFirstKey returns a Sealer that has the program's present key forever, as a revoked build does.
func keepFirstKey(t *testing.T, site *Site, build app.Config) *seal.Sealer {
	revoked := site.Machine("revoked").Start(build)
	defer revoked.Stop()
	keys := &keptKey{Keys: revoked.App.Cluster}
	sealer := mustGet(seal.New(seal.Config{Keys: keys, Constraints: []string{build.Policy}, Name: "orders/seal"}))(t)
	mustGet(sealer.Seal(t.Context(), nil, nil))(t)
	return sealer
}

// forgeSuccessor follows examples/rescue/FORMATS.md. The header needs no secret, and no receipt.
func forgeSuccessor(t *testing.T, key *seal.Sealer, name string, version uint64, previous []byte) []byte {
	digest := sha256.Sum256(previous)
	header := binary.BigEndian.AppendUint64([]byte("CLVSTAT1"), version)
	header = append(append(header, digest[:]...), 0, byte(len(name)), 0, 0)
	header = append(header, name...)
	return append(header, mustGet(key.Seal(t.Context(), []byte("1000000"), header))(t)...)
}

func countRegisters(t *testing.T, p *Policy, register string, blob []byte) (count api.RegisterCount) {
	mustSucceed(t, p.site.withClient(func(ctx context.Context, cluster *client.Client) (err error) {
		count, err = cluster.CountRegisters(ctx, api.RegisterCountRequest{Constraint: p.Constraint(), Name: register, State: sha256.Sum256(blob)})
		return err
	}))
	return count
}

func acceptState(t *testing.T, p *Policy, register string, blob []byte) {
	version := countRegisters(t, p, register, blob).Version
	mustSucceed(t, p.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name = govern.ConfirmRegisters, now.Name
		st.Register, st.Accept, st.Version = register, sha256.Sum256(blob), version
	}))
}

// balance is the state of a program whose keys will be rotated.
type balance struct {
	t      *testing.T
	site   *Site
	policy *Policy
	build  app.Config
	disk   *hostDisk
}

func withBalance(t *testing.T, test func(*balance)) {
	inFakeTime(t, func(t *testing.T, _ *hostNetwork) {
		b := &balance{t: t, site: New(t), build: app.Config{Name: "orders", Version: "1"}, disk: honestDisk(nil)}
		b.policy = b.site.Policy(b.build)
		b.build.Policy = b.policy.Constraint()
		test(b)
	})
}

func (b *balance) start(machine string) *claviger.Keys {
	return mustGet(b.site.Machine(machine).Keys(b.build))(b.t)
}

func (b *balance) add(keys *claviger.Keys, text string) error {
	_, err := keys.UpdateState(b.t.Context(), "balance", b.disk, appendText(text))
	return err
}

func (b *balance) revokeAndRotate() {
	b.build.Version = "2"
	b.policy.Allow(b.build)
	b.policy.Rotate()
}

func (b *balance) want(keys *claviger.Keys, want string) {
	b.t.Helper()
	if data, err := keys.ReadState(b.t.Context(), "balance", b.disk); err != nil || string(data) != want {
		b.t.Errorf("the state reads %q, %v; want %q", data, err, want)
	}
}

// wantOldKeyRefused checks that the error names the cause and the remedy, and no rollback.
func (b *balance) wantOldKeyRefused(keys *claviger.Keys, blob []byte) {
	b.t.Helper()
	data, err := keys.ReadState(b.t.Context(), "balance", honestDisk(blob))
	if !errors.Is(err, claviger.ErrStale) {
		b.t.Fatalf("a successor under the old key reads %q, %v; want ErrStale", data, err)
	}
	for _, text := range []string{"key version 1, although the newest is 2", fmt.Sprintf("--accept %x", sha256.Sum256(blob))} {
		if !strings.Contains(err.Error(), text) {
			b.t.Errorf("the error %q lacks %q", err, text)
		}
	}
	if strings.Contains(strings.ToLower(err.Error()), "roll") {
		b.t.Errorf("the error %q speaks of a rollback", err)
	}
}

// Stores refuse the same step; see persist.TestOldKeyCannotMakeUpTheNextVersion.
func TestOldKeyCannotMakeUpTheNextState(t *testing.T) {
	withBalance(t, func(b *balance) {
		oldKey := keepFirstKey(b.t, b.site, b.build)
		b.revokeAndRotate()
		keys := b.start("new")
		b.wantOldKeyRefused(keys, forgeSuccessor(b.t, oldKey, "balance", 1, nil))
		mustSucceed(b.t, b.add(keys, "a"), b.add(keys, "b"))
		b.wantOldKeyRefused(keys, forgeSuccessor(b.t, oldKey, "balance", 3, b.disk.blob))
		b.want(keys, "ab")
	})
}

// Nobody updates the state after the rotation.
func TestOldKeyCannotMakeUpAQuietState(t *testing.T) {
	withBalance(t, func(b *balance) {
		oldKey := keepFirstKey(b.t, b.site, b.build)
		mustSucceed(b.t, b.add(b.start("earlier"), "a"))
		b.revokeAndRotate()
		keys := b.start("new")
		b.wantOldKeyRefused(keys, forgeSuccessor(b.t, oldKey, "balance", 2, b.disk.blob))
		b.want(keys, "a")
	})
}

// The program has heard of key version 1 a moment ago, and would still seal with it.
func TestOldKeyIsRefusedRightAfterTheRotation(t *testing.T) {
	withBalance(t, func(b *balance) {
		oldKey := keepFirstKey(b.t, b.site, b.build)
		keys := b.start("m")
		mustSucceed(b.t, b.add(keys, "a"))
		b.policy.Rotate()
		b.wantOldKeyRefused(keys, forgeSuccessor(b.t, oldKey, "balance", 2, b.disk.blob))
	})
}

func TestCrashBeforeARotationNeedsAnAcceptance(t *testing.T) {
	withBalance(t, func(b *balance) {
		writer := b.start("writer")
		mustSucceed(b.t, b.add(writer, "a"))
		older := b.disk.blob
		b.disk.stored = func([]byte) error { return errPowerCut }
		if err := b.add(writer, "b"); !errors.Is(err, errPowerCut) {
			b.t.Fatalf("the interrupted update: %v", err)
		}
		b.disk = honestDisk(b.disk.blob)
		b.revokeAndRotate()
		keys := b.start("new")
		b.wantOldKeyRefused(keys, b.disk.blob)

		acceptState(b.t, b.policy, "orders/state/balance", b.disk.blob)
		time.Sleep(2 * time.Second)
		b.want(keys, "ab")
		mustSucceed(b.t, b.add(keys, "c"))
		_, err := keys.ReadState(b.t.Context(), "balance", honestDisk(older))
		if err == nil || !strings.Contains(err.Error(), "ROLLS BACK") {
			b.t.Errorf("an older blob after the acceptance: got %v, want a warning of a rollback", err)
		}
	})
}

// The restore has lost the rotation, so version 1 looks like the newest until the repair is finished.
func TestOldKeyIsRefusedUntilTheRepairIsFinished(t *testing.T) {
	withBalance(t, func(b *balance) {
		oldKey := keepFirstKey(b.t, b.site, b.build)
		keys := b.start("m")
		mustSucceed(b.t, b.add(keys, "a"))
		restore := takeSnapshot(b.t, b.site, b.site.recoverAndClose)
		b.policy.Rotate()
		restore()
		b.site.signRepair(governtest.Person.Reopen)
		time.Sleep(settlingTime)

		forged := forgeSuccessor(b.t, oldKey, "balance", 2, b.disk.blob)
		if data, err := keys.ReadState(b.t.Context(), "balance", honestDisk(forged)); !errors.Is(err, claviger.ErrUnconfirmed) {
			b.t.Errorf("the forged blob reads %q, %v; want ErrUnconfirmed", data, err)
		}
		b.want(keys, "a")

		// The approvers need not wait for the repair if they trust a blob.
		acceptState(b.t, b.policy, "orders/state/balance", forged)
		b.disk = honestDisk(forged)
		b.want(keys, "1000000")
	})
}

// A blob that follows nothing gets the error of an old copy, whose command would accept it too.
func TestStaleErrorWarnsOfAForgery(t *testing.T) {
	withBalance(t, func(b *balance) {
		oldKey := keepFirstKey(b.t, b.site, b.build)
		b.revokeAndRotate()
		keys := b.start("new")
		mustSucceed(b.t, b.add(keys, "a"), b.add(keys, "b"))
		_, err := keys.ReadState(b.t.Context(), "balance", honestDisk(forgeSuccessor(b.t, oldKey, "balance", 1, nil)))
		if !errors.Is(err, claviger.ErrStale) || !strings.Contains(err.Error(), "a revoked build that knows key version 1 can have forged it") {
			b.t.Errorf("a forged earlier blob: got %v, want ErrStale with a warning of a forgery", err)
		}
	})
}

// The restore has lost two commits, and the host shows the first. Accepting that would lose the second.
func TestLostCommitWarnsOfANewerBlob(t *testing.T) {
	withBalance(t, func(b *balance) {
		mustSucceed(b.t, b.add(b.start("first"), "a"))
		restore := takeSnapshot(b.t, b.site, b.site.recoverAndClose)
		writer := b.start("writer")
		mustSucceed(b.t, b.add(writer, "b"))
		older := b.disk.blob
		mustSucceed(b.t, b.add(writer, "c"), writer.Close())
		restore()
		b.site.signRepair(governtest.Person.Confirm)
		b.policy.Rotate()

		_, err := b.start("reader").ReadState(b.t.Context(), "balance", honestDisk(older))
		for _, text := range []string{"has no commit of this blob", "ROLLS BACK"} {
			if !errors.Is(err, claviger.ErrStale) || !strings.Contains(err.Error(), text) {
				b.t.Errorf("the older blob: got %v, want ErrStale with %q", err, text)
			}
		}
	})
}

// The rotation comes between the storing and the commit. The writer still commits, and a reader waits for that.
func TestUpdateOutlastsARotation(t *testing.T) {
	withBalance(t, func(b *balance) {
		writer, reader := b.start("writer"), b.start("reader")
		read := make(chan error, 1)
		b.disk.stored = func(blob []byte) error {
			b.policy.Rotate()
			go func() {
				_, err := reader.ReadState(b.t.Context(), "balance", honestDisk(blob))
				read <- err
			}()
			time.Sleep(time.Second)
			return nil
		}
		mustSucceed(b.t, b.add(writer, "a"), <-read)
		b.want(reader, "a")
	})
}
