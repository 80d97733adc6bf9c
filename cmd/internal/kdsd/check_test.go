package kdsd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

// --check needs no TEE to report the configuration errors that would stop clavigerd on real hardware.
func TestCheckOfANode(t *testing.T) {
	t.Parallel()
	mode := Join
	run := clitest.Program(func(s *cli.Streams) *cobra.Command {
		return &cobra.Command{Use: "check FILE", Args: cobra.ExactArgs(1), RunE: func(_ *cobra.Command, args []string) error { return Check(s, args[0], api.ID{}, mode) }}
	})
	dir := t.TempDir()
	file := filepath.Join(dir, "node.yaml")
	const good = "slot: a\nlisten: {peer: '127.0.0.1:7101', api: '127.0.0.1:7201', admin: '127.0.0.1:7301'}\ndata: data\ncluster: cluster.json\ncollateral: {dir: collateral}\n"
	genesis := "genesis:\n  name: production\n  node_policy: ['TD:" + strings.Repeat("ab", 48) + " RTMR1:" + strings.Repeat("cd", 48) + " RTMR2:" + strings.Repeat("ef", 48) + " SEC:SECURE']\n" +
		"  operators:\n    threshold: 1\n    keys: ['" + strings.Repeat("d7", 32) + "']\n"
	for _, c := range []struct {
		name string
		mode Mode
		text string
		want string // empty: nothing is wrong
	}{
		{"no cluster file", Join, good, "node.yaml:4: cluster: "},
		{"no peers to join", Join, good, "node.yaml: join: "},
		{"bootstrap", FoundDoomed, good + genesis, ""},
		{"bootstrap without shares", Found, good + genesis, "genesis.operators.recipients is missing"},
		{"bootstrap without a genesis", FoundDoomed, good, "genesis section"},
		{"too high a threshold", FoundDoomed, good + strings.Replace(genesis, "threshold: 1", "threshold: 2", 1), "node.yaml:6: genesis: "},
		{"a policy for debug enclaves", FoundDoomed, good + strings.Replace(genesis, "SEC:SECURE", "SEC:INSECURE", 1), "debug enclaves"},
		{"no collateral", FoundDoomed, strings.Replace(good, "{dir: collateral}", "{}", 1) + genesis, "node.yaml:5: collateral: "},
		{"a folder without a network that is missing", FoundDoomed, strings.Replace(good, "{dir: collateral}", "{dir: collateral, offline: true}", 1) + genesis, "node.yaml:5: collateral: "},
		{"bootstrap into a missing folder", FoundDoomed, strings.Replace(good, "cluster.json", "missing/cluster.json", 1) + genesis, "node.yaml:4: cluster: "},
		{"an address with a hyphen from a word processor", FoundDoomed, good + "join: ['kds\u2011b:7101']\n" + genesis, "node.yaml:6: join: "},
		{"a join key that is missing", FoundDoomed, good + "join_key: join.key\n" + genesis, "node.yaml:6: join_key: "},
		{"a join key that is none", FoundDoomed, good + "join_key: node.yaml\n" + genesis, "is not a join key"},
		{"longer timeouts", FoundDoomed, good + "timeout_scale: 10\n" + genesis, ""},
		{"no wait at a stop", FoundDoomed, good + "stop_wait: 0\n" + genesis, ""},
		{"the longest wait", FoundDoomed, good + "stop_wait: 10m\n" + genesis, ""},
		{"a wait without a unit", FoundDoomed, good + "stop_wait: 90\n" + genesis, "write a duration with its unit"},
		{"a wait beyond the supervisors' limits", FoundDoomed, good + "stop_wait: 1h\n" + genesis, "up to 10m"},
		{"too long timeouts", FoundDoomed, good + "timeout_scale: 256\n" + genesis, "timeout_scale 256: write 1 to 10"},
		{"a recovery from nothing", Recover, good, "recovery section"},
	} {
		clitest.Write(t, file, c.text)
		mode = c.mode
		code, out, errs := run.Output(t, nil, "check", file)
		if errs != "" || (code == 0) != (c.want == "") || !strings.Contains(out, c.want) {
			t.Errorf("%s: exit code %d, %s%s; want the problem %q", c.name, code, out, errs, c.want)
		}
	}
	if list, err := os.ReadDir(dir); err != nil || len(list) != 1 {
		t.Errorf("a check has written: %v, %v", list, err)
	}
}
