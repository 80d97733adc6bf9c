package node

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// fullDisk is an archive whose disk can be filled.
type fullDisk struct {
	raftstore.Archive
	full *atomic.Bool
}

func (d fullDisk) Sync() error {
	if d.full.Load() {
		return fmt.Errorf("write: %w", syscall.ENOSPC)
	}
	return d.Archive.Sync()
}

func useFillableDisk(cfg *Config) *atomic.Bool {
	full := new(atomic.Bool)
	cfg.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := file.Create(dir, id)
		return fullDisk{a, full}, err
	}
	return full
}

func getReadyz(t *testing.T, n *runningNode) (int, string) {
	t.Helper()
	res, err := http.Get("http://" + n.AdminAddr() + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(body)
}

// When two of three nodes are down, the third reports the lost quorum and names the recovery guide, in its log and in /readyz.
func TestLostQuorumIsReported(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.tune = func(n *Node) { n.tune.supersedeGrace = 200 * time.Millisecond }
	var logged logBuffer
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	s.startNodes("b", "c")
	for _, n := range s.nodesExcept(a) {
		n.Close()
	}
	waitUntil(t, "the log says so", func() bool {
		text := logged.String()
		return strings.Contains(text, "QUORUM LOST") && strings.Contains(text, "docs/how-to/recovery.md") && strings.Contains(text, "voters=3 answer=1")
	})
	if code, body := getReadyz(t, a); code == http.StatusOK || !strings.Contains(body, "docs/how-to/recovery.md") {
		t.Errorf("readiness: %d %q, want a failure that names the recovery guide", code, body)
	}
}

// After a power failure restarts all nodes at once, none is a member, and each waits for the others. Each reports the lost
// quorum.
func TestRestartOfAllNodesIsReported(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	before := s.startNodes("a", "b", "c")
	for _, n := range before {
		n.Close()
	}
	s.tune = func(n *Node) { n.tune.joinWarnAfter = 200 * time.Millisecond }
	logs := make([]logBuffer, len(before))
	var again []*runningNode
	for i, old := range before {
		cfg := s.nodeConfig(old.slot, s.launchEnclave("machine-"+old.slot, nodeImage))
		cfg.PeerListen, cfg.APIListen = old.PeerAddr(), old.APIAddr()
		cfg.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
		again = append(again, s.runNewNode(cfg))
	}
	for i, n := range again {
		waitUntil(t, "the log says so", func() bool {
			return strings.Contains(logs[i].String(), "the quorum is lost") && strings.Contains(logs[i].String(), "docs/how-to/recovery.md")
		})
		if code, body := getReadyz(t, n); code == http.StatusOK || !strings.Contains(body, "docs/how-to/recovery.md") {
			t.Errorf("readiness: %d %q, want a failure that names the recovery guide", code, body)
		}
	}
}

// A joiner asks every two seconds. A line for each attempt would bury the one that says what to do.
func TestRepeatedReasonOfAJoinerIsLoggedOnce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		a.Close()
		var logged logBuffer
		cfg := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
		cfg.Join = []string{a.PeerAddr()}
		cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		s.runNewNode(cfg)
		time.Sleep(time.Minute)
		for _, line := range []string{"not admitted", "NO MEMBER ANSWERS"} {
			if count := strings.Count(logged.String(), line); count != 1 {
				t.Errorf("the log has %q %d times, want once", line, count)
			}
		}
	})
}

// Operators look at readiness right after a power cut, before the log warns. They must not be shown a TLS alert.
func TestReadinessNamesTheRestoreAtOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	before := s.startNodes("a", "b")
	for _, n := range before {
		n.Close()
	}
	s.tune = func(n *Node) { n.tune.joinWarnAfter = time.Hour }
	var again []*runningNode
	for _, old := range before {
		cfg := s.nodeConfig(old.slot, s.launchEnclave("machine-"+old.slot, nodeImage))
		cfg.PeerListen, cfg.APIListen = old.PeerAddr(), old.APIAddr()
		again = append(again, s.runNewNode(cfg))
	}
	for _, n := range again {
		waitUntil(t, "readiness names the restore", func() bool {
			_, body := getReadyz(t, n)
			return strings.HasPrefix(body, "not ready: cluster: ") && strings.Contains(body, "the operators must restore the cluster")
		})
	}
}

// The host fills the disks of a quorum. Those nodes must stop serving but keep running, because the root secrets are in their
// memory.
func TestFullDisksStopServiceButKeepTheRoots(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	var disks []*atomic.Bool
	for i, slot := range []string{"a", "b", "c"} {
		cfg := s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage))
		disks = append(disks, useFillableDisk(&cfg))
		if i == 0 {
			s.configureGenesis(&cfg)
		}
		n := s.runNewNode(cfg)
		s.awaitReady(n)
	}
	for _, d := range disks[:2] {
		d.Store(true)
	}
	for _, n := range s.nodes[:2] {
		// A store notices the full disk only when it writes an entry or a new term, so keep proposing until it fails.
		for n.replica.store.Load().Err() == nil {
			s.nodes[0].replica.store.Load().Propose(t.Context(), []byte{0xff})
			s.nodes[2].replica.store.Load().Propose(t.Context(), []byte{0xff})
			select {
			case <-n.replica.store.Load().Done():
			case <-time.After(10 * time.Millisecond):
			}
		}
		if ae, ok := errors.AsType[*raftstore.ArchiveError](n.replica.store.Load().Err()); !ok || !errors.Is(ae, syscall.ENOSPC) {
			t.Fatalf("the store's reason: %v, want an ArchiveError with ENOSPC", n.replica.store.Load().Err())
		}
		<-n.replica.store.Load().Done()
	}
	for _, n := range s.nodes[:2] {
		select {
		case err := <-n.done:
			t.Fatalf("the process of node %s has ended, and its roots with it: %v", n.slot, err)
		default:
		}
		if code, body := getReadyz(t, n); code == http.StatusOK || !strings.Contains(body, "keeps its roots") {
			t.Errorf("readiness of a failed node: %d %q, want a failure which says that the node keeps its roots", code, body)
		}
		if err := n.replica.store.Load().SafeRead(t.Context()); err == nil {
			t.Error("a failed node answered a read")
		}
		if _, err := n.replica.secrets.Reveal(); err != nil {
			t.Errorf("read the roots of the failed node: %v, want no error", err)
		}
		n.stop() // an operator can still stop it
		if err := <-n.done; err != nil {
			t.Errorf("an ordinary stop of a failed node: %v, want no error", err)
		}
	}
}
