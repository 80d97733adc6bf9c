// Package prune finds and deletes the log archives that no recovery can need. Each boot of a node is a new Raft server with its own
// archive, so the archives of earlier boots accumulate. 'claviger cluster prune' uses this package, and so do nodes that prune their
// own disks.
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

// Archive describes one archive in a data directory.
type Archive struct {
	Server  string    `json:"server"`
	Attempt uint16    `json:"attempt"`
	Bytes   int64     `json:"bytes"`
	Written time.Time `json:"written"`        // time of the last write, by the host's clock
	Keep    string    `json:"keep,omitempty"` // why the archive must be kept; empty if no recovery can need it

	Name remote.Name `json:"-"`
	dir  string
}

// Survey lists the archives in a data directory. Call it before reading the cluster's members. An archive gets entries only after the
// admission of its server has been committed. So if a listed archive is still in use, its server is among the members read afterwards.
func Survey(dir string) (archives []Archive, err error) {
	data := remote.Directory{Root: dir}
	names, err := data.List()
	for _, name := range names {
		a := Archive{Server: name.Server.String(), Attempt: name.Attempt, Name: name, dir: data.Dir(name)}
		if err := a.addFileStats(a.dir); err != nil {
			return nil, err
		}
		archives = append(archives, a)
	}
	return archives, err
}

// addFileStats sets a.Bytes and a.Written from the files in dir. It ignores files that disappear, which happens when the archive is
// trimmed.
func (a *Archive) addFileStats(dir string) error {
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

// CheckSettled returns nil if the epoch has not ended, every slot has a voter, and every voter has a slot. A slot is a node's position
// in the cluster, which its successive boots occupy. In such a settled cluster, a quorum of the archives in use holds every entry that
// an earlier boot has acknowledged.
func CheckSettled(c api.Cluster) error {
	if c.Ended {
		return api.NewProblem(api.CodeEnded, "the operators have ended this epoch, and the next recovery needs the archives; nothing was deleted")
	}
	for _, m := range c.Members {
		if !m.Voter {
			return fmt.Errorf("the newest server of slot %s has stopped or does not vote yet, so an older archive may still be needed; nothing was deleted. Wait until 'claviger cluster status' shows a voter in every slot, or remove the slot", m.Slot)
		}
	}
	if len(c.Voters) != len(c.Members) {
		return fmt.Errorf("%d servers vote for %d slots: the server of a removed slot is still a voter, and its archive is needed until the others "+
			"have caught up; nothing was deleted. Its removal needs a quorum of the other nodes: make sure that they are healthy", len(c.Voters), len(c.Members))
	}
	return nil
}

// Judge sets Keep for the archives that belong to a member or are recent. It reports whether any archive belongs to a member. If none
// does, the directory may belong to another cluster.
func Judge(archives []Archive, members []api.Member, isRecent func(Archive) bool) (ours bool) {
	for i, a := range archives {
		member := slices.IndexFunc(members, func(m api.Member) bool { return m.ServerID == api.ID(a.Name.Server) })
		if member >= 0 {
			ours = true
			archives[i].Keep = "runs in slot " + members[member].Slot
		} else if isRecent(a) {
			archives[i].Keep = "recently modified"
		}
	}
	return ours
}

// Remove deletes the archives whose Keep is empty. It continues after an error.
func Remove(archives []Archive) (err error) {
	for _, a := range archives {
		if a.Keep == "" {
			err = errors.Join(err, os.RemoveAll(a.dir))
		}
	}
	return err
}
