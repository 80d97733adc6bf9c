package integration

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// startFileCluster starts three key nodes from the given program. They keep their archives in files, as in production.
func (w *world) startFileCluster(program string) (leader, follower api.Member) {
	w.t.Helper()
	w.startFileNode(program, "a", "--genesis")
	w.startFileNode(program, "b")
	w.startFileNode(program, "c")
	leaderSlot := w.awaitVoters(3)
	var status struct{ Members []api.Member }
	if err := json.Unmarshal([]byte(w.claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
		w.t.Fatal(err)
	}
	for _, m := range status.Members {
		if m.Slot == leaderSlot {
			leader = m
		} else {
			follower = m
		}
	}
	return leader, follower
}

func (w *world) startFileNode(program, slot string, flags ...string) {
	w.t.Helper()
	name := slot + ".yaml"
	settings, err := os.ReadFile(filepath.Join(w.dir, name))
	if err != nil {
		w.t.Fatal(err)
	}
	w.write(name, strings.Replace(string(settings), "archive: bolt", "archive: file", 1))
	p := &process{Cmd: exec.Command(program, append(flags, name)...)}
	p.Cmd.Dir = w.dir
	if err := p.Start(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { p.Kill() })
	if err := p.Await(patience, "msg=ready"); err != nil {
		w.t.Fatalf("node %s is not ready: %v\n%s", slot, err, p.Tail())
	}
	w.nodes[slot] = p
}
