//go:build linux

package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// BenchmarkWeatherBesideVault plays the same scenes for Claviger and for a genuine Vault, one after the other. Both have three nodes with
// their default settings. Vault's own Go client takes one address, so each node has its callers. Requests to a killed node do not count.
// Vault's disks and clocks are out of the test's reach. It needs Vault in the PATH, and takes about ten minutes:
//
//	go test ./integration -run - -bench WeatherBesideVault -benchtime 1x -v -timeout 30m
func BenchmarkWeatherBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	rounds := []weatherRound{
		{allPaused.during(0, time.Second)},
		{leaderPaused.during(0, shortPause)},
		{followersPaused.during(0, shortPause)},
		{followerPaused.during(0, longestScene)},
		{leaderPaused.during(0, longestScene)},
		{followersPaused.during(0, longestScene)},
		{allPaused.during(0, longestScene)},
		{leaderKilled.during(0, longestScene)},
		{apartBy(farApart).during(0, longestScene), leaderKilled.during(3*time.Second, 17*time.Second)},
	}
	head, rows := "| failed of all requests; the longest wait |", make([]string, len(rounds))
	measure := func(b *testing.B, on stage, callers []steadyCaller) {
		load := startLoad(b, callers)
		head += " " + strings.Join(load.kinds(), " | ") + " |"
		for i, round := range rounds {
			counts, _ := load.play(round, on)
			for _, kind := range load.kinds() {
				n := counts[kind]
				if n.wrong > 0 {
					b.Errorf("%s, %v: %d wrong answers", kind, round, n.wrong)
				}
				rows[i] += fmt.Sprintf(" %d of %d; %.1f s |", n.failed-n.atKilled, n.requests-n.atKilled, n.longest.Seconds())
			}
		}
		b.ReportMetric(0, "ns/op")
	}
	b.Run("Claviger", func(b *testing.B) {
		s := newWeatherSite(b, "")
		measure(b, s, s.keyCallers())
	})
	b.Run("Vault", func(b *testing.B) {
		s := &vaultStage{b: b, paused: pauses{}}
		s.vault = startVault(b, func(address string) string { return s.network.to(b, address) })
		measure(b, s, s.callers())
	})
	table := head + "\n" + strings.Repeat("|---", strings.Count(head, "|")-1) + "|\n"
	for i, round := range rounds {
		table += fmt.Sprintf("| %v |%s\n", round, rows[i])
	}
	fmt.Print(table) // go test does not show the log of a benchmark that has parts
}

// vaultStage lets scenes happen to Vault.
type vaultStage struct {
	*vault
	b       *testing.B
	network slowLink
	paused  pauses
}

func (s *vaultStage) awaitWhole() (leader int) {
	s.b.Helper()
	admin := s.client()
	defer admin.CloseIdleConnections()
	eventually(s.b, func() error {
		var state struct {
			Data struct {
				Healthy bool
				Leader  string
				Voters  []string
			}
		}
		if err := s.send(admin, "GET", "sys/storage/raft/autopilot/state", s.root, nil, &state); err != nil {
			return err
		}
		if !state.Data.Healthy || len(state.Data.Voters) != 3 {
			return fmt.Errorf("the cluster is not whole: %+v", state.Data)
		}
		_, err := fmt.Sscanf(state.Data.Leader, "node-%d", &leader)
		return err
	})
	return leader
}

func (s *vaultStage) begin(sc scene, nodes []int) (end func()) {
	var processes []*process
	for _, node := range nodes {
		processes = append(processes, s.nodes[node])
	}
	switch sc.kind {
	case nodesPaused:
		return s.paused.begin(processes...)
	case nodesApart:
		return s.network.delayBy(sc.amount)
	case nodeKilled:
		processes[0].kill()
		return func() {
			s.startNode(s.b, nodes[0])
			s.unseal(s.b, nodes[0])
		}
	}
	panic(sc.name)
}

// callers returns two for each node. A write is replicated, as a release of Claviger is. A decryption is not.
func (s *vaultStage) callers() (callers []steadyCaller) {
	s.b.Helper()
	program := filepath.Join(s.dir, "vaultcaller")
	if out, err := exec.Command("go", "build", "-C", "testdata/vaultcaller", "-o", program, ".").CombinedOutput(); err != nil {
		s.b.Fatalf("building Vault's client: %v\n%s", err, out)
	}
	const plaintext = "c2VjcmV0"
	for node, url := range s.urls {
		write, read := s.startCaller(program, url), s.startCaller(program, url)
		encrypted, err := read("transit/encrypt/app", `{"plaintext":"`+plaintext+`"}`)
		if err != nil {
			s.b.Fatal(err)
		}
		callers = append(callers, steadyCaller{kind: "Vault, a write to KV", node: node, gap: callerGap, ask: func(context.Context) error {
			_, err := write(fmt.Sprint("kv/data/caller-", node), `{"data":{"password":"secret"}}`)
			return err
		}}, steadyCaller{kind: "Vault, a decryption", node: node, gap: callerGap, ask: func(context.Context) error {
			data, err := read("transit/decrypt/app", fmt.Sprintf(`{"ciphertext":%q}`, encrypted["ciphertext"]))
			return wantAnswer(fmt.Sprint(data["plaintext"]), plaintext, err)
		}})
	}
	return callers
}

// startCaller starts testdata/vaultcaller for one node.
func (s *vaultStage) startCaller(program, url string) (ask func(path, body string) (map[string]any, error)) {
	s.b.Helper()
	cmd := exec.Command(program)
	cmd.Env, cmd.Stderr = []string{"VAULT_ADDR=" + url, "VAULT_TOKEN=" + s.root, "VAULT_CACERT=" + filepath.Join(s.dir, "ca.pem")}, os.Stderr
	in, err := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err, err2, cmd.Start()); err != nil {
		s.b.Fatal(err)
	}
	s.b.Cleanup(func() { in.Close(); _ = cmd.Wait() })
	answers := json.NewDecoder(out)
	return func(path, body string) (map[string]any, error) {
		var answer struct {
			Data  map[string]any
			Error string
		}
		_, err := fmt.Fprintln(in, path, body)
		if err := errors.Join(err, answers.Decode(&answer)); err != nil {
			return nil, err
		}
		if answer.Error != "" {
			return nil, errors.New(answer.Error)
		}
		return answer.Data, nil
	}
}
