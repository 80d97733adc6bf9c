//go:build linux

package lifecycle

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestKeyLifecycleBadInput confronts apps and function hosts with mistakes and faults around a key rotation. Each unsafe step must be
// refused. Afterwards the old key version can be retired, and no entry is lost. doc.go defines the terms.
func TestKeyLifecycleBadInput(t *testing.T) {
	testtier.Long(t)
	for name, play := range map[string]func(*lifecycleEnv, *tenant){
		"a retirement during a rotation":  retirementDuringRotation,
		"the old store after a rotation":  oldStoreAfterRotation,
		"a backup from before a rotation": backupFromBeforeRotation,
		"a full disk during a rotation":   fullDiskDuringRotation,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			env := newLifecycleEnv(t, "")
			n := env.addTenant("shop", true)
			env.createWorkloads(n, workloadKinds[:4]) // the kinds that have stores
			play(env, n)
			if n.oldest == 1 {
				env.retireOldestVersion(false)
			}
			env.forEachWorkload(func(w *workload) error {
				return errors.Join(w.restartWith(syscall.SIGTERM), w.addEntry("at the end"), w.verifyEntries())
			})
		})
	}
}

// resumeDaemons resumes the daemons that rotateAndFreeze has suspended.
func (env *lifecycleEnv) resumeDaemons() {
	env.forEachStore(func(w *workload) error { return w.asStore().process.Cmd.Process.Signal(syscall.SIGCONT) })
}

// wantRetirementRefused tries to retire version 1, and expects a refusal that names each workload whose stores are not yet re-encrypted.
func (env *lifecycleEnv) wantRetirementRefused(n *tenant) {
	env.T.Helper()
	waiting := 0
	for _, w := range env.storeWorkloads() {
		if !w.asStore().isReencrypted() {
			waiting++
		}
	}
	out, done := env.tryRetirement(n, 1)
	named := map[string]bool{}
	for _, holder := range regexp.MustCompile(`store:[\w/-]+`).FindAllString(out, -1) {
		named[holder] = true
	}
	if done || waiting == 0 || len(named) < waiting {
		env.T.Fatalf("%d workloads are still re-encrypting; want at least one, and a refusal that names each. 'key retire' printed:\n%s", waiting, out)
	}
}

// retirementDuringRotation checks that 'key retire' names the stores that still use a key version.
func retirementDuringRotation(env *lifecycleEnv, n *tenant) {
	env.rotateAndFreeze()
	env.wantRetirementRefused(n)
	env.resumeDaemons()
}

// wantDataRefused restarts the workload on the data that swap installs, and expects an error that matches the pattern refusal. It then restarts the
// workload on its original data.
func (w *workload) wantDataRefused(swap func(*storeDriver) error, refusal string) error {
	s := w.asStore()
	s.stopWith(syscall.SIGTERM)
	data, database := s.data, s.database
	if err := swap(s); err != nil {
		return err
	}
	s.restored = false // clients must not accept an older state
	err := s.startWorkload()
	if err == nil && !s.process.Says(s.serving) {
		err = errors.New(s.process.Tail())
	} else if err == nil {
		_, err = w.readEntries()
	}
	if err == nil || !regexp.MustCompile(refusal).MatchString(err.Error()) {
		return fmt.Errorf("want a refusal with %q, got: %v", refusal, err)
	}
	message := strings.TrimSpace(err.Error())
	w.env.T.Logf("%s: %s", w.id, message[strings.LastIndexByte(message, '\n')+1:])
	s.stopWith(syscall.SIGTERM)
	s.data, s.database = data, database
	return s.startWorkload()
}

// oldStoreAfterRotation checks that a copy of a store from before a rotation is refused as a rollback. The copy has all entries, and
// differs only in its key version.
func oldStoreAfterRotation(env *lifecycleEnv, _ *tenant) {
	databases := map[*storeDriver]string{}
	for _, w := range env.storeWorkloads() {
		s := w.asStore()
		s.stopWith(syscall.SIGTERM)
		env.requireNoError(os.CopyFS(env.filePath(s.data+"-old"), os.DirFS(env.filePath(s.data))))
		if s.database != "" {
			databases[s] = env.newDatabase(s.database)
		}
	}
	env.forEachWorkload((*workload).startWorkload)
	env.rotateKeys(false)
	env.forEachWorkload(func(w *workload) error {
		if err := w.asStore().awaitReencryption(); err != nil {
			return err
		}
		return w.wantDataRefused(func(s *storeDriver) error {
			s.data, s.database = s.data+"-old", databases[s]
			return nil
		}, `--accept [0-9a-f]+`)
	})
}

// backupFromBeforeRotation checks that a backup can be restored after a rotation, and is refused once its key version is retired.
func backupFromBeforeRotation(env *lifecycleEnv, n *tenant) {
	old := map[*workload]string{}
	env.forEachWorkload((*workload).saveBackup)
	for _, w := range env.allWorkloads() {
		old[w] = w.saved.file
	}
	env.rotateKeys(false)
	env.forEachWorkload(func(w *workload) error {
		return errors.Join(w.asStore().awaitReencryption(), w.addEntry("after the backup"))
	})

	env.restoreBackups(false)
	env.forEachWorkload(func(w *workload) error { return errors.Join(w.verifyEntries(), w.asStore().awaitReencryption()) })

	out := env.retireUpTo(n, 1, false)
	for _, owner := range []string{appName(false), appName(true), "functions"} {
		if !strings.Contains(out, "INVALIDATES backup "+owner+"@") {
			env.T.Errorf("'key retire' does not name the backup of %s:\n%s", owner, out)
		}
	}

	// The daemons wait for approval, and the approvers' commands refuse the backup. So the rollback registers keep pointing at the data that is
	// still readable.
	env.forEachWorkload(func(w *workload) error {
		return w.wantDataRefused(func(s *storeDriver) error {
			for _, args := range [][]string{
				{"backup", "check", old[w], "--cluster", "cluster.json"},
				{"policy", "registers", n.policyName(), "--accept-all", old[w], "--key", "approver"},
			} {
				if out, err := w.runClaviger(args...); err == nil || !regexp.MustCompile(`cannot be opened.*retired`).MatchString(err.Error()) {
					return fmt.Errorf("%s does not refuse a retired backup: %s%v", args[0], out, err)
				}
			}
			return s.unpackBackup(old[w])
		}, waitsForApproval)
	})
}

// fullDiskDuringRotation checks that a full disk delays re-encryption and blocks the retirement, and that re-encryption finishes once there
// is space. Stores in files get a real full file system. In databases, triggers raise the error of a full disk.
func fullDiskDuringRotation(env *lifecycleEnv, n *tenant) {
	for _, w := range env.storeWorkloads() {
		if s := w.asStore(); s.database != "" {
			s.prepareFullDatabase()
		} else {
			s.stopWith(syscall.SIGTERM)
			old := s.data
			s.data = env.mountSmallDisk()
			env.requireNoError(os.CopyFS(env.filePath(s.data), os.DirFS(env.filePath(old))))
			env.requireNoError(s.startWorkload())
		}
	}
	env.rotateAndFreeze()
	var makeRoom []func()
	for _, w := range env.storeWorkloads() {
		makeRoom = append(makeRoom, w.asStore().fillDisk())
	}
	env.resumeDaemons()
	env.forEachWorkload(func(w *workload) error {
		p := w.asStore().process
		return errors.Join(p.Await(harness.Timeout, "the stores have not moved"), p.Await(harness.Timeout, "no space left on device", "has no room", "is full"))
	})
	env.wantRetirementRefused(n)
	for _, undo := range makeRoom {
		undo()
	}
	env.forEachWorkload(func(w *workload) error { return errors.Join(w.asStore().awaitReencryption(), w.verifyEntries()) })
}

const smallDiskSize = 48 << 20

func (env *lifecycleEnv) mountSmallDisk() (dir string) {
	dir = env.uniqueName("disk-")
	env.requireNoError(os.Mkdir(env.filePath(dir), 0o700))
	if err := syscall.Mount("tmpfs", env.filePath(dir), "tmpfs", 0, fmt.Sprint("mode=700,size=", smallDiskSize)); err != nil {
		env.T.Skipf("SKIPPED: no small disk can be made here: %v", err)
	}
	env.T.Cleanup(func() { env.requireNoError(syscall.Unmount(env.filePath(dir), syscall.MNT_DETACH)) })
	return dir
}

// fillDisk fills the disk or database of a suspended daemon, and returns a function that frees the space.
func (s *storeDriver) fillDisk() (makeRoom func()) {
	env := s.workload.env
	if s.database == "" {
		filler := env.filePath(s.data + "/filler")
		if err := os.WriteFile(filler, make([]byte, smallDiskSize), 0o600); !errors.Is(err, syscall.ENOSPC) {
			env.T.Fatalf("fill the disk: got %v, want ENOSPC", err)
		}
		return func() { env.requireNoError(os.Remove(filler)) }
	}
	env.server.ExecIn(env.T, s.database, "insert into public.full_disk default values")
	return func() { env.server.ExecIn(env.T, s.database, "delete from public.full_disk") }
}

// prepareFullDatabase installs triggers that fail writes while the table full_disk has a row. Call it before suspending the daemon, which
// may hold locks.
func (s *storeDriver) prepareFullDatabase() {
	s.workload.env.server.ExecIn(s.workload.env.T, s.database, `
		create table public.full_disk ();
		create function public.refuse() returns trigger language plpgsql security definer as $$ begin
			if exists (select from public.full_disk) then
				raise exception 'could not extend file: No space left on device' using errcode = 'disk_full';
			end if;
			return null;
		end $$;
		do $$ declare t record; begin
			for t in select schemaname, tablename from pg_tables where tablename in ('page', 'head') loop
				execute format('create trigger refuse before insert or update on %I.%I execute function public.refuse()', t.schemaname, t.tablename);
			end loop;
		end $$`)
}
