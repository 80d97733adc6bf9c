package container

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestSystemdAcceptsTheUnits(t *testing.T) {
	testtier.Release(t)
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip(err)
	}
	root := t.TempDir()
	app := newExampleApplication()
	app.LogReaders = []string{"a key"}
	must(t, app.WriteFiles(root, false))
	must(t, os.CopyFS(root+unitsDir, os.DirFS("../../../deploy/systemd/guest")))
	must(t, os.WriteFile(root+unitsDir+"sysinit.target", []byte("[Unit]\n"), 0o644))
	must(t, os.MkdirAll(root+"/usr/bin", 0o755))
	for _, program := range []string{"claviger", "nft", "sh"} {
		must(t, os.WriteFile(root+"/usr/bin/"+program, nil, 0o755))
	}

	output, err := exec.Command("systemd-analyze", "verify", "--man=no", "--root="+root,
		unitName("db"), unitName("web"), tlsUnitName, agentUnitName, logsUnitName, "claviger-container-firewall.service", "claviger-credentials.service").CombinedOutput()
	for line := range strings.Lines(string(output)) {
		newerThanDebian12 := strings.Contains(line, "RestartSteps") || strings.Contains(line, "RestartMaxDelaySec")
		if !newerThanDebian12 || !strings.Contains(line, "Unknown key") {
			t.Errorf("systemd-analyze verify reports a problem: %s", line)
		}
	}
	must(t, err)
}
