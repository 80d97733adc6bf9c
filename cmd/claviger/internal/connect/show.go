package connect

import (
	"fmt"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
)

// AnnounceSigning prints which cluster a command is about to sign for, so that the user sees it before a passphrase prompt or
// the touch of a security key. With --json it prints only if ClusterVariable has selected the cluster, because a script that
// names its cluster may expect nothing but an error on standard error.
func (f *Flags) AnnounceSigning(t *Target) error {
	source := f.ClusterFile()
	if f.fromVariable() != "" {
		source += ", from " + ClusterVariable
	} else if f.Streams.JSON {
		return nil
	}
	m, err := t.File.ManifestOf()
	if err != nil {
		return err
	}
	AnnounceCluster(f.Streams, m.Name, t.File.ClusterID, source)
	return nil
}

// AnnounceCluster prints the line of AnnounceSigning. source says where the command has found the cluster.
func AnnounceCluster(s *cli.Streams, name string, id api.ID, source string) {
	s.Notice(fmt.Sprintf("signing for cluster %q, id %s (%s)", name, id, source))
}

// OpenAndAnnounceSigning is AnnounceSigning for a command that has no open target when it signs.
func (f *Flags) OpenAndAnnounceSigning() error {
	t, err := f.Open()
	if err != nil {
		return err
	}
	return f.AnnounceSigning(t)
}

// SameCluster returns the flags to append to a suggested command, so that it reaches this cluster. Each has a space in front.
// The command may be passed on to somebody who has not set ClusterVariable, or whose software release does not accept a
// folder, so the flags name the cluster file itself.
func (f *Flags) SameCluster() (flags string) {
	if f.Selected() != "" {
		flags += " --cluster " + remedy.Path(f.ClusterFile())
	}
	if f.Sim != "" {
		flags += " --sim " + remedy.Path(f.Sim)
	}
	return flags
}
