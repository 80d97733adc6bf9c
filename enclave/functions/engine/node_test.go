package engine

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// testdata/node has the cases (*.js) and Node's results (*.txt, written by generate.js). differences.txt lists the results in which
// this engine differs, with the reason above each group.
const nodeData = "testdata/node"

// caseFiles returns the files of cases without their extension.
func caseFiles(t *testing.T) (names []string) {
	t.Helper()
	files, err := filepath.Glob(nodeData + "/*.txt")
	if err != nil || len(files) < 9 {
		t.Fatalf("%d files in %s: %v", len(files), nodeData, err)
	}
	for _, f := range files {
		if name := strings.TrimSuffix(filepath.Base(f), ".txt"); name != "differences" {
			names = append(names, name)
		}
	}
	return names
}

func readFile(t *testing.T, elem ...string) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(elem...))
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// TestEngineAgainstNode compares what the engine computes with what Node computed.
func TestEngineAgainstNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	known := map[string]bool{} // the engine's lines that differ
	for line := range strings.Lines(readFile(t, nodeData, "differences.txt")) {
		if line = strings.TrimSuffix(line, "\n"); line != "" && line[0] != '#' {
			known[line] = false
		}
	}
	total := 0
	for _, name := range caseFiles(t) {
		got, results := runCases(t, name)
		total += results
		want := strings.Split(strings.TrimSuffix(readFile(t, nodeData, name+".txt"), "\n"), "\n")
		if len(got) != len(want) {
			t.Errorf("%s: %d lines, Node has %d", name, len(got), len(want))
			continue
		}
		for i, line := range got {
			_, listed := known[line]
			switch {
			case line == want[i]:
			case listed:
				known[line] = true
			default:
				t.Errorf("%s\n  Node:   %s\n  engine: %s", name, want[i], line)
			}
		}
	}
	for line, seen := range known {
		if !seen {
			t.Errorf("differences.txt lists a difference that no longer occurs: %s", line)
		}
	}
	t.Logf("%d results compared", total)
	if total < 50_000 {
		t.Errorf("only %d results were compared", total)
	}
}

// TestCorrectedCasesMatchNode keeps the cases of closures, loops, spread, ownKeys and surrogate pairs in the short tier.
func TestCorrectedCasesMatchNode(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"closures", "loops", "properties"} {
		got, _ := runCases(t, name)
		want := strings.Split(strings.TrimSuffix(readFile(t, nodeData, name+".txt"), "\n"), "\n")
		if len(got) != len(want) {
			t.Fatalf("%s: %d lines, Node has %d", name, len(got), len(want))
		}
		for i := range got {
			if got[i] != want[i] {
				t.Errorf("%s\n  Node:   %s\n  engine: %s", name, want[i], got[i])
			}
		}
	}
}

// runCases runs one file of cases in the engine.
func runCases(t *testing.T, name string) (lines []string, results int) {
	t.Helper()
	p := loadProgram(t, readFile(t, nodeData, "show.js")+"\n"+readFile(t, nodeData, name+".js"))
	var out struct {
		Lines   []string `json:"lines"`
		Results int      `json:"results"`
	}
	if err := json.Unmarshal([]byte(mustCall(t, p, "run", "[]", newHost())), &out); err != nil {
		t.Fatal(err)
	}
	return out.Lines, out.Results
}

var nodeVersion = regexp.MustCompile(`^v([2-9]\d|\d{3,})\.`)

// TestRecordedResultsMatchNode reruns the generator, if Node is installed.
func TestRecordedResultsMatchNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	node, err := exec.LookPath("node")
	if err != nil {
		t.Skip("there is no node here")
	}
	if version, err := exec.CommandContext(t.Context(), node, "--version").Output(); err != nil || !nodeVersion.Match(version) {
		t.Skipf("node is %s, %v: the cases need version 20 or later", version, err)
	}
	dir := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), node, filepath.Join(nodeData, "generate.js"), dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, name := range caseFiles(t) {
		if kept := readFile(t, nodeData, name+".txt"); !bytes.Equal([]byte(kept), []byte(readFile(t, dir, name+".txt"))) {
			t.Errorf("%s.txt is not what Node answers: run node %s/generate.js", name, nodeData)
		}
	}
}
