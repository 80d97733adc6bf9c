//go:build linux

package lifecycle

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	faultsTime       = flag.Duration("weather.time", time.Minute, "how long TestCloudFaults begins new rounds")
	faultsSeed       = flag.Uint64("weather.seed", 1, "the schedule of TestCloudFaults")
	skippedRounds    = flag.Int("weather.skip", 0, "leave out this many rounds of the schedule, to get to one that has failed")
	faultRepeats     = flag.Int("weather.repeats", 1, "how often TestLeaderFailoverWithHighLatency kills the leader at each latency, and TestRevocationRemovesAgentFiles revokes a build")
	revocationCommit = flag.String("weather.commit", "", "run TestRevocationRemovesAgentFiles with the programs of this commit")
)

// TestCloudFaults pauses nodes, stalls their disks, sets their clocks wrong, adds latency and kills the leader, all under steady load. A
// quorum is back within 20 s, and callers wait 30 s. So no request may fail, no response may be wrong, and no process may exit.
//
// The exception is a caller that uses a single node without retries. It may fail while that node or a quorum is unavailable, and the test
// counts these failures separately. doc.go defines the terms of these tests.
func TestCloudFaults(t *testing.T) {
	testtier.Release(t)
	next := newFaultSchedule(*faultsSeed)
	for range *skippedRounds {
		next()
	}
	t.Log("seed", *faultsSeed)
	runFaultRounds(t, func(yield func(faultRound) bool) {
		for began := time.Now(); time.Since(began) < *faultsTime && yield(next()); {
		}
	})
}

// TestCloudFaultsWorstCases makes the checks of TestCloudFaults with the hardest pairs of faults, which a random schedule may miss.
func TestCloudFaultsWorstCases(t *testing.T) {
	testtier.Release(t)
	const second, rest = time.Second, longestFault - time.Second
	rounds := []faultRound{
		{allPaused.withTiming(0, longestFault), latencyFault(highLatency).withTiming(9*second, longestFault)},
		{followersPaused.withTiming(0, longestFault), latencyFault(highLatency).withTiming(9*second, longestFault)},
		{archiveStops.withTiming(0, longestFault), leaderKilled.withTiming(second, rest)},
		{archiveStops.withTiming(0, longestFault), leaderAhead.withTiming(5*second, longestFault)},
		{leaderKilled.withTiming(0, 5*second), followerPaused.withTiming(0, longestFault)},
		{followerAhead.withTiming(0, longestFault), leaderKilled.withTiming(second, 5*second)},
		{leaderAhead.withTiming(0, longestFault), leaderKilled.withTiming(second, 5*second)},
		{leaderAhead.withTiming(0, longestFault), allPaused.withTiming(second, longestFault)},
		{leaderStalls.withTiming(0, longestFault), followerStalls.withTiming(second, rest)},
		{allWorkloadsPaused.withTiming(0, longestFault), leaderPaused.withTiming(second, rest)},
	}
	runFaultRounds(t, slices.Values(rounds[min(*skippedRounds, len(rounds)):]))
}

// runFaultRounds starts a cluster and all kinds of callers, runs the rounds, and verifies the written data. It logs a table of the results.
func runFaultRounds(t *testing.T, schedule iter.Seq[faultRound]) {
	s := newFaultCluster(t, "")
	shop := s.addShopTenant()
	load := startLoad(t, slices.Concat(s.keyCallers(), []steadyCaller{s.commandCaller(), s.functionCaller(shop), s.appCaller(shop)}, s.agentCallers(shop)))
	rounds := 0
	total := map[string]loadCounts{}
	began := time.Now()
	defer func() {
		table := "| client | requests | failed | wrong | longest wait |\n|---|---|---|---|---|\n"
		for _, kind := range load.callerKinds() {
			n := total[kind]
			table += fmt.Sprintf("| %s | %d | %d | %d | %.1f s |\n", kind, n.requests, n.failed, n.wrong, n.longest.Seconds())
		}
		t.Logf("%d rounds in %v:\n%sFailures of plain HTTP while its node or a majority was away: %d. Processes that ended: %d.",
			rounds, time.Since(began).Round(time.Second), table, total[plainHTTP].tolerated, len(s.unexpectedExits()))
	}()
	for round := range schedule {
		rounds++
		t.Logf("%s round %d: %v", time.Now().Format("15:04:05.000"), *skippedRounds+rounds, round)
		counts, failures := load.runRound(round, s)
		var longest time.Duration
		for kind, n := range counts {
			total[kind] = total[kind].addCounts(n)
			longest = max(longest, n.longest)
		}
		t.Logf("  the longest wait was %.1f s; plain HTTP failed %d times", longest.Seconds(), counts[plainHTTP].failed)
		wantNoFailures(t, failures)
	}
	load.stop()
	counts, failures := load.takeResults()
	for kind, n := range counts {
		total[kind] = total[kind].addCounts(n)
	}
	wantNoFailures(t, failures)
	for _, c := range load.callers {
		if c.verifyWrites == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
		if err := c.verifyWrites(ctx); err != nil {
			total[c.kind] = total[c.kind].addCounts(loadCounts{wrong: 1})
			t.Errorf("%s: read back the written data: %v", c.kind, err)
		}
		cancel()
	}
	s.awaitHealthy()
}

func wantNoFailures(t *testing.T, failures []string) {
	t.Helper()
	if len(failures) > 0 {
		t.Errorf("%d requests failed or got a wrong response, want none. The first ones:\n%s", len(failures), strings.Join(failures[:min(len(failures), 8)], "\n"))
	}
}

// TestLeaderFailoverWithHighLatency kills the leader at several latencies between the nodes. No request to the other nodes may fail. The
// test prints the failover times but sets no limit for them, because split votes make them random.
func TestLeaderFailoverWithHighLatency(t *testing.T) {
	testtier.Release(t)
	s := newFaultCluster(t, "")
	load, others := startLoad(t, s.keyCallers()), s.keyCallers()
	probe := others[slices.IndexFunc(others, func(c steadyCaller) bool { return c.kind == goClient })]
	table := "| each way | terms | requests | failed | first answer after |\n|---|---|---|---|---|\n"
	for _, delay := range []time.Duration{0, 30 * time.Millisecond, 75 * time.Millisecond, highLatency} {
		var terms, times []string
		var total loadCounts
		for range *faultRepeats {
			removeLatency := s.network.delayBy(delay)
			s.requireNoError(probe.send(t.Context()))
			time.Sleep(3 * time.Second) // the nodes adapt to the latency, and the probe discovers the members
			leader := s.awaitHealthy()
			survivor := (leader + 1) % 3
			before := s.raftTerm(survivor)

			killed := time.Now()
			load.history.recordFault(injectedFault{leaderKilled, []int{leader}, killed})
			restart := s.startFault(leaderKilled, []int{leader})
			ctx, cancel := context.WithTimeout(t.Context(), callerDeadline)
			s.requireNoError(probe.send(ctx))
			cancel()
			times = append(times, fmt.Sprintf("%.1f", time.Since(killed).Seconds()))
			terms = append(terms, fmt.Sprint(s.raftTerm(survivor)-before))

			removeLatency()
			restart()
			counts, failures := load.runRound(nil, s)
			wantNoFailures(t, failures)
			total = total.addCounts(counts[goClient]).addCounts(counts[plainHTTP])
		}
		table += fmt.Sprintf("| %v | %s | %d | %d | %s s |\n", delay, strings.Join(terms, ", "), total.requests-total.atKilled,
			total.failed-total.atKilled, strings.Join(times, ", "))
	}
	t.Logf("without the requests that only the killed node could answer:\n%s", table)
}

func (s *faultCluster) raftTerm(node int) float64 {
	s.T.Helper()
	m, err := testcluster.Metrics(s.addresses[node].admin)
	s.requireNoError(err)
	return m["claviger_raft_term"]
}

// TestRevocationRemovesAgentFiles revokes a build in a policy, and checks that the build's agent removes the secret and the TLS key within
// the documented time.
func TestRevocationRemovesAgentFiles(t *testing.T) {
	testtier.Release(t)
	const promised, probeInterval = 6 * time.Second, 5 * time.Second // docs/reference/agent.md
	release := ""
	if *revocationCommit != "" {
		repo.BuildRelease(t, *revocationCommit, "claviger", "clavigerd-sim", "claviger-archive")
		release = "-" + (*revocationCommit)[:7]
	}
	s := newFaultCluster(t, release)
	shop := s.addShopTenant()
	var times []time.Duration
	for i := range *faultRepeats {
		agent := s.startAgent(shop)
		s.requireNoError(agent.checkFiles())
		time.Sleep(probeInterval * time.Duration(i) / time.Duration(*faultRepeats)) // varies the time until the agent's next probe
		s.version++
		s.allowVersions(shop, s.version)
		revokedAt := time.Now()
		for _, name := range []string{"secrets/db", "tls/key.pem"} {
			for ; time.Since(revokedAt) < harness.Timeout; time.Sleep(5 * time.Millisecond) {
				if _, err := os.Stat(filepath.Join(agent.files, name)); errors.Is(err, fs.ErrNotExist) {
					break
				}
			}
		}
		times = append(times, time.Since(revokedAt).Round(10*time.Millisecond))
		s.killProcess(agent.Process)
	}
	slices.Sort(times)
	if slices.Max(times) > promised {
		t.Errorf("the agent removed its files too late, want at most the documented %v", promised)
	}
	t.Logf("the files were gone after %v", times)
}

// BenchmarkWeatherBesideVault injects the same faults into Claviger and into a real Vault, one after the other. Both have three nodes with
// default settings. Vault's Go client takes one address, so each node has its own callers. Requests to a killed node do not count. The
// benchmark cannot manipulate Vault's disks and clocks. It needs Vault in the PATH, and takes about ten minutes:
//
//	go test ./integration/lifecycle -run - -bench WeatherBesideVault -benchtime 1x -v -timeout 30m
func BenchmarkWeatherBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	rounds := []faultRound{
		{allPaused.withTiming(0, time.Second)},
		{leaderPaused.withTiming(0, shortPause)},
		{followersPaused.withTiming(0, shortPause)},
		{followerPaused.withTiming(0, longestFault)},
		{leaderPaused.withTiming(0, longestFault)},
		{followersPaused.withTiming(0, longestFault)},
		{allPaused.withTiming(0, longestFault)},
		{leaderKilled.withTiming(0, longestFault)},
		{latencyFault(highLatency).withTiming(0, longestFault), leaderKilled.withTiming(3*time.Second, 17*time.Second)},
	}
	head, rows := "| failed of all requests; the longest wait |", make([]string, len(rounds))
	measure := func(b *testing.B, on faultTarget, callers []steadyCaller) {
		load := startLoad(b, callers)
		head += " " + strings.Join(load.callerKinds(), " | ") + " |"
		for i, round := range rounds {
			counts, _ := load.runRound(round, on)
			for _, kind := range load.callerKinds() {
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
		s := newFaultCluster(b, "")
		measure(b, s, s.keyCallers())
	})
	b.Run("Vault", func(b *testing.B) {
		s := &vaultTarget{b: b, paused: pauses{}}
		s.Vault = vaulttest.Start(b, func(address string) string { return s.network.proxyTo(b, address) })
		measure(b, s, s.startCallers())
	})
	table := head + "\n" + strings.Repeat("|---", strings.Count(head, "|")-1) + "|\n"
	for i, round := range rounds {
		table += fmt.Sprintf("| %v |%s\n", round, rows[i])
	}
	fmt.Print(table) // go test does not show the log of a benchmark that has parts
}

// vaultTarget injects faults into a Vault cluster.
type vaultTarget struct {
	*vaulttest.Vault
	b       *testing.B
	network slowLink
	paused  pauses
}

func (s *vaultTarget) awaitHealthy() (leader int) { return s.AwaitHealthy(s.b) }

func (s *vaultTarget) startFault(sc fault, nodes []int) (end func()) {
	var processes []*processtest.Process
	for _, node := range nodes {
		processes = append(processes, s.Nodes[node])
	}
	switch sc.kind {
	case nodesPaused:
		return s.paused.pauseProcesses(processes...)
	case networkDelayed:
		return s.network.delayBy(sc.amount)
	case nodeKilled:
		processes[0].Kill()
		return func() {
			s.StartNode(s.b, nodes[0])
			s.Unseal(s.b, nodes[0])
		}
	}
	panic(sc.name)
}

// startCallers returns two callers for each node. One writes, which Vault replicates as Claviger does a key release. The other decrypts, which
// needs no replication.
func (s *vaultTarget) startCallers() (callers []steadyCaller) {
	s.b.Helper()
	program := harness.Program{Package: ".", Dir: "testdata/vaultcaller"}.Install(s.b, "vaultcaller")
	const plaintext = "c2VjcmV0"
	for node, url := range s.URLs {
		write, read := s.startCaller(program, url), s.startCaller(program, url)
		encrypted, err := read("transit/encrypt/app", `{"plaintext":"`+plaintext+`"}`)
		if err != nil {
			s.b.Fatal(err)
		}
		callers = append(callers, steadyCaller{kind: "Vault, a write to KV", node: node, gap: callerGap, send: func(context.Context) error {
			_, err := write(fmt.Sprint("kv/data/caller-", node), `{"data":{"password":"secret"}}`)
			return err
		}}, steadyCaller{kind: "Vault, a decryption", node: node, gap: callerGap, send: func(context.Context) error {
			data, err := read("transit/decrypt/app", fmt.Sprintf(`{"ciphertext":%q}`, encrypted["ciphertext"]))
			return wantAnswer(fmt.Sprint(data["plaintext"]), plaintext, err)
		}})
	}
	return callers
}

// startCaller starts testdata/vaultcaller for one node.
func (s *vaultTarget) startCaller(program, url string) (ask func(path, body string) (map[string]any, error)) {
	s.b.Helper()
	cmd := exec.Command(program)
	cmd.Env, cmd.Stderr = []string{"VAULT_ADDR=" + url, "VAULT_TOKEN=" + s.RootToken, "VAULT_CACERT=" + filepath.Join(s.Dir, "ca.pem")}, os.Stderr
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
