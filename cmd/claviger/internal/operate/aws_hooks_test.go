//go:build unix

package operate

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeProvider stands in for aws and tofu. It answers queries with $ANSWER, plans a change of each resource in $PLANNED, and prints
// every other call. integration/aws tries the hooks with the real OpenTofu.
const fakeProvider = `#!/bin/sh
case $2 in
describe-instances | output) printf %s "$ANSWER" ;;
plan) set -f; printf '{"change":{"resource":{"addr":"%s","module":""}},"type":"planned_change"}\n' $PLANNED ;;
*) echo "CHANGE $*" ;;
esac
`

func TestAWSHooksChangeOnlyTheNamedNode(t *testing.T) {
	bin := t.TempDir()
	for _, name := range []string{"aws", "tofu"} {
		must(t, os.WriteFile(filepath.Join(bin, name), []byte(fakeProvider), 0o700))
	}
	const nodes = "--node 192.0.2.1 --node 192.0.2.2 --node 192.0.2.3"
	const onlyB = `aws_instance.node[\"b\"] aws_volume_attachment.data[\"b\"]`
	for _, c := range []struct{ call, answer, planned, change string }{
		{"reboot b 192.0.2.2 node", "i-0abc", "", "ec2 reboot-instances --instance-ids i-0abc"},
		{"reboot b 192.0.2.2 node", "", "", ""},
		{"reboot b 192.0.2.2 node", "i-0abc\ti-0def", "", ""},
		{"reboot b 192.0.2.2 functions", "i-0abc", "", ""},
		{"replace b 192.0.2.2 node", nodes, onlyB, "apply -input=false .terraform-replace-b.tfplan"},
		{"replace b 192.0.2.2 node", nodes, onlyB + " aws_ami.node", ""},
		{"replace b 192.0.2.2 node", nodes, onlyB + ` aws_instance.node[\"a\"]`, ""},
		{"replace b 192.0.2.2 node", nodes, "", ""},
		{"replace b 192.0.2.3 node", nodes, onlyB, ""},
		{"replace d 192.0.2.4 node", nodes, onlyB, ""},
	} {
		words := strings.Fields(c.call)
		cmd := exec.CommandContext(t.Context(), "../../../../deploy/aws/hooks/"+words[0], words[1:]...)
		cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "ANSWER=" + c.answer, "PLANNED=" + c.planned}
		out, err := cmd.CombinedOutput()
		if changes := c.change != ""; (err == nil) != changes || strings.Contains(string(out), "CHANGE") != changes || !strings.Contains(string(out), c.change) || len(out) == 0 {
			t.Errorf("%s with %q and the plan %q: %v, want the change %q\n%s", c.call, c.answer, c.planned, err, c.change, out)
		}
	}
}
