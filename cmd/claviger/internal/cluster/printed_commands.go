package cluster

import (
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/remedy"
)

// ManagementKeyPlaceholder stands for the key file in a command that is printed for another operator.
const ManagementKeyPlaceholder = "MANAGEMENT-KEY"

// FolderCommand returns the text of a 'claviger cluster' command that works on the folder dir, for a message. It repeats the
// values of --management-key and --sim, unless they are empty. The args must already be quoted.
func FolderCommand(name, dir, keyFile, sim string, args ...string) string {
	words := append([]string{"claviger cluster", name, remedy.Path(dir)}, args...)
	if keyFile != "" {
		words = append(words, "--management-key", remedy.Path(keyFile))
	}
	if sim != "" {
		words = append(words, "--sim", remedy.Path(sim))
	}
	return strings.Join(words, " ")
}

func (t *clusterFolder) folderCommand(name string) string {
	return FolderCommand(name, t.dir, t.keyFile, t.sim)
}

// sameCluster returns the flags with which a printed command reaches the folder's cluster. Each has a space in front.
func (t *clusterFolder) sameCluster() string {
	flags := connect.Flags{Streams: t.streams, Cluster: t.clusterFile(), Sim: t.sim}
	return flags.SameCluster()
}
