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
	for name, play := range map[string]func(*yearWorld, *tenant){
		"a retirement during a rotation":  retirementDuringRotation,
		"the old store after a rotation":  oldStoreAfterRotation,
		"a backup from before a rotation": backupFromBeforeRotation,
		"a full disk during a rotation":   fullDiskDuringRotation,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			y := newYearWorld(t, "")
			n := y.addTenant("shop", true)
			y.openUsers(n, userKinds[:4]) // the kinds that have stores
			play(y, n)
			if n.oldest == 1 {
				y.retire(false)
			}
			y.each(func(c *column) error {
				return errors.Join(c.restart(syscall.SIGTERM), c.add("at the end"), c.verify())
			})
		})
	}
}

// thaw resumes the daemons that rotateAndFreeze has suspended.
func (y *yearWorld) thaw() {
	y.eachStore(func(c *column) error { return c.stores().process.Cmd.Process.Signal(syscall.SIGCONT) })
}

// refusedForStores tries to retire version 1, and expects a refusal that names each workload whose stores are not yet re-encrypted.
func (y *yearWorld) refusedForStores(n *tenant) {
	y.T.Helper()
	waiting := 0
	for _, c := range y.storeUsers() {
		if !c.stores().hasMoved() {
			waiting++
		}
	}
	out, done := y.tryRetirement(n, 1)
	named := map[string]bool{}
	for _, holder := range regexp.MustCompile(`store:[\w/-]+`).FindAllString(out, -1) {
		named[holder] = true
	}
	if done || waiting == 0 || len(named) < waiting {
		y.T.Fatalf("the stores of %d users have not moved, and 'key retire' says:\n%s", waiting, out)
	}
}

// retirementDuringRotation checks that a key version cannot be retired while stores still use it.
func retirementDuringRotation(y *yearWorld, n *tenant) {
	y.rotateAndFreeze()
	y.refusedForStores(n)
	y.thaw()
}

// refuses restarts the workload on the data that swap installs, and expects an error that matches the pattern refusal. It then restarts the
// workload on its original data.
func (c *column) refuses(swap func(*storeUser) error, refusal string) error {
	s := c.stores()
	s.stop(syscall.SIGTERM)
	data, database := s.data, s.database
	if err := swap(s); err != nil {
		return err
	}
	s.restored = false // clients must not accept an older state
	err := s.start()
	if err == nil && !s.process.Says(s.serving) {
		err = errors.New(s.process.Tail())
	} else if err == nil {
		_, err = c.read()
	}
	if err == nil || !regexp.MustCompile(refusal).MatchString(err.Error()) {
		return fmt.Errorf("want a refusal with %q, got: %v", refusal, err)
	}
	said := strings.TrimSpace(err.Error())
	c.y.T.Logf("%s: %s", c.id, said[strings.LastIndexByte(said, '\n')+1:])
	s.stop(syscall.SIGTERM)
	s.data, s.database = data, database
	return s.start()
}

// oldStoreAfterRotation checks that a copy of a store from before a rotation is refused as a rollback. The copy has all entries, and
// differs only in its key version.
func oldStoreAfterRotation(y *yearWorld, _ *tenant) {
	databases := map[*storeUser]string{}
	for _, c := range y.storeUsers() {
		s := c.stores()
		s.stop(syscall.SIGTERM)
		y.check(os.CopyFS(y.path(s.data+"-old"), os.DirFS(y.path(s.data))))
		if s.database != "" {
			databases[s] = y.newDatabase(s.database)
		}
	}
	y.each((*column).start)
	y.rotate(false)
	y.each(func(c *column) error {
		if err := c.stores().awaitMove(); err != nil {
			return err
		}
		return c.refuses(func(s *storeUser) error {
			s.data, s.database = s.data+"-old", databases[s]
			return nil
		}, `--accept [0-9a-f]+`)
	})
}

// backupFromBeforeRotation checks that a backup can be restored after a rotation, and is refused once its key version is retired.
func backupFromBeforeRotation(y *yearWorld, n *tenant) {
	old := map[*column]string{}
	y.each((*column).save)
	for _, c := range y.users() {
		old[c] = c.saved.file
	}
	y.rotate(false)
	y.each(func(c *column) error {
		return errors.Join(c.stores().awaitMove(), c.add("after the backup"))
	})

	y.restore(false)
	y.each(func(c *column) error { return errors.Join(c.verify(), c.stores().awaitMove()) })

	out := y.retireUpTo(n, 1, false)
	for _, owner := range []string{appName(false), appName(true), "functions"} {
		if !strings.Contains(out, "INVALIDATES backup "+owner+"@") {
			y.T.Errorf("'key retire' does not name the backup of %s:\n%s", owner, out)
		}
	}

	// The daemons wait for approval, and the approvers' commands refuse the backup. So the rollback registers keep pointing at the data that is
	// still readable.
	y.each(func(c *column) error {
		return c.refuses(func(s *storeUser) error {
			for _, args := range [][]string{
				{"backup", "check", old[c], "--cluster", "cluster.json"},
				{"policy", "registers", n.policyName(), "--accept-all", old[c], "--key", "approver"},
			} {
				if out, err := c.command(args...); err == nil || !regexp.MustCompile(`cannot be opened.*retired`).MatchString(err.Error()) {
					return fmt.Errorf("%s does not refuse a retired backup: %s%v", args[0], out, err)
				}
			}
			return s.unpack(old[c])
		}, waitsForPeople)
	})
}

// fullDiskDuringRotation checks that a full disk delays re-encryption and blocks the retirement, and that re-encryption finishes once there
// is space. Stores in files get a real full file system. In databases, triggers raise the error of a full disk.
func fullDiskDuringRotation(y *yearWorld, n *tenant) {
	for _, c := range y.storeUsers() {
		if s := c.stores(); s.database != "" {
			s.prepareFullDatabase()
		} else {
			s.stop(syscall.SIGTERM)
			old := s.data
			s.data = y.mountSmallDisk()
			y.check(os.CopyFS(y.path(s.data), os.DirFS(y.path(old))))
			y.check(s.start())
		}
	}
	y.rotateAndFreeze()
	var makeRoom []func()
	for _, c := range y.storeUsers() {
		makeRoom = append(makeRoom, c.stores().fillDisk())
	}
	y.thaw()
	y.each(func(c *column) error {
		p := c.stores().process
		return errors.Join(p.Await(harness.Timeout, "the stores have not moved"), p.Await(harness.Timeout, "no space left on device", "has no room", "is full"))
	})
	y.refusedForStores(n)
	for _, undo := range makeRoom {
		undo()
	}
	y.each(func(c *column) error { return errors.Join(c.stores().awaitMove(), c.verify()) })
}

const smallDiskSize = 48 << 20

func (y *yearWorld) mountSmallDisk() (dir string) {
	dir = y.unique("disk-")
	y.check(os.Mkdir(y.path(dir), 0o700))
	if err := syscall.Mount("tmpfs", y.path(dir), "tmpfs", 0, fmt.Sprint("mode=700,size=", smallDiskSize)); err != nil {
		y.T.Skipf("SKIPPED: no small disk can be made here: %v", err)
	}
	y.T.Cleanup(func() { y.check(syscall.Unmount(y.path(dir), syscall.MNT_DETACH)) })
	return dir
}

// fillDisk fills the disk or database of a suspended daemon, and returns a function that frees the space.
func (s *storeUser) fillDisk() (makeRoom func()) {
	y := s.c.y
	if s.database == "" {
		filler := y.path(s.data + "/filler")
		if err := os.WriteFile(filler, make([]byte, smallDiskSize), 0o600); !errors.Is(err, syscall.ENOSPC) {
			y.T.Fatalf("the disk is not full: %v", err)
		}
		return func() { y.check(os.Remove(filler)) }
	}
	y.server.ExecIn(y.T, s.database, "insert into public.full_disk default values")
	return func() { y.server.ExecIn(y.T, s.database, "delete from public.full_disk") }
}

// prepareFullDatabase installs triggers that fail writes while the table full_disk has a row. Call it before suspending the daemon, which
// may hold locks.
func (s *storeUser) prepareFullDatabase() {
	s.c.y.server.ExecIn(s.c.y.T, s.database, `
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
