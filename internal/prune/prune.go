// Package prune decides which archives of ended boots no recovery can need, for 'claviger cluster prune' and for nodes that prune themselves.
package prune

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// Archive is one archive in a data directory, and why it stays.
type Archive struct {
	Server  string    `json:"server"`
	Attempt uint16    `json:"attempt"`
	Bytes   int64     `json:"bytes"`
	Written time.Time `json:"written"`        // last, by the host's clock
	Keep    string    `json:"keep,omitempty"` // why; absent: no recovery can need it

	Name remote.Name `json:"-"`
	dir  string
}

// Survey lists the archives below a data directory. Call it before reading the members. An archive gets entries only after its boot's
// admission is committed, so each running archive of the list then belongs to a member.
func Survey(dir string) (archives []Archive, err error) {
	data := remote.Directory{Root: dir}
	names, err := data.List()
	for _, name := range names {
		a := Archive{Server: name.Server.String(), Attempt: name.Attempt, Name: name, dir: data.Dir(name)}
		if err := a.measure(a.dir); err != nil {
			return nil, err
		}
		archives = append(archives, a)
	}
	return archives, err
}

// measure adds up what is in dir. Files go while their archive is trimmed, which is no fault.
func (a *Archive) measure(dir string) error {
	return filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		if info.ModTime().After(a.Written) {
			a.Written = info.ModTime()
		}
		if !d.IsDir() {
			a.Bytes += info.Size()
		}
		return nil
	})
}

// CheckSettled succeeds if the epoch goes on, every slot has a voter, and every voter has a slot. A quorum of the running archives
// then has all that an ended boot has acknowledged.
func CheckSettled(c api.Cluster) error {
	if c.Ended {
		return api.NewProblem(api.CodeEnded, "the operators have ended this epoch, and the next recovery needs the archives; nothing was deleted")
	}
	for _, m := range c.Members {
		if !m.Voter {
			return fmt.Errorf("the newest server of slot %s does not vote yet, so an older archive may still be needed; nothing was deleted. Wait until 'claviger cluster status' shows a voter in every slot, or remove the slot", m.Slot)
		}
	}
	if len(c.Voters) != len(c.Members) {
		return fmt.Errorf("%d servers vote for %d slots: the server of a removed slot is still a voter, and its archive is needed until the others "+
			"have caught up; nothing was deleted. Its removal needs a quorum of the other nodes: make sure that they are healthy", len(c.Voters), len(c.Members))
	}
	return nil
}

// Judge sets Keep for the archives that must stay. It reports whether any of them belongs to a member. If none does, the directory
// may be that of another cluster.
func Judge(archives []Archive, members []api.Member, isRecent func(Archive) bool) (ours bool) {
	for i, a := range archives {
		if holder := slices.IndexFunc(members, func(m api.Member) bool { return m.ServerID == api.ID(a.Name.Server) }); holder >= 0 {
			ours, archives[i].Keep = true, "runs in slot "+members[holder].Slot
		} else if isRecent(a) {
			archives[i].Keep = "recently modified"
		}
	}
	return ours
}

// Remove deletes the archives that have no reason to stay. It continues after an error.
func Remove(archives []Archive) (err error) {
	for _, a := range archives {
		if a.Keep == "" {
			err = errors.Join(err, os.RemoveAll(a.dir))
		}
	}
	return err
}
