package cluster

import (
	"fmt"
	"io"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// progress is the output of a command that advances a bootstrap or a recovery.
type progress struct {
	// State is "approvals" or "shares" if the node waits for those. Otherwise it is "running", "recovered", "rehearsed"
	// or "collected".
	State     string   `json:"state"`
	ClusterID api.ID   `json:"cluster_id,omitzero"`
	Files     []string `json:"files,omitempty"` // paths on this machine

	text string // printed unless --json is set
}

func (t *clusterFolder) printProgress(p progress) error {
	return t.streams.Print(p, func(w io.Writer) {
		cli.Rows{W: w}.List("collected", p.Files)
		fmt.Fprintln(w, p.text)
	})
}
