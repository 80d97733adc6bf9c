//go:build linux

package spiffe

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
)

func TestAuditFile(t *testing.T) {
	w := newFixture(t)
	dir := t.TempDir()
	config := w.Config()
	config.Audit = agenttest.Must(agent.NewAuditFile(dir+"/audit", slog.New(slog.DiscardHandler)))(t)
	agenttest.Must(agenttest.Start(t, config, w.door, "--spiffe", w.socket))(t)
	w.readMessage(w.fetchSVID(w.dialSocket()))
	w.wantStatus("no metadata", w.fetchSVID(w.dialSocket(), "workload.spiffe.io", ""), invalidArgument)
	text := string(agenttest.Must(os.ReadFile(dir + "/audit"))(t))
	request := fmt.Sprintf(`FetchX509SVID","caller":{"uid":%d,"pid":%d}`, os.Geteuid(), os.Getpid())
	if strings.Count(text, request) != 2 || strings.Count(text, `"error"`) != 1 {
		t.Errorf("want a response and a refusal:\n%s", text)
	}

	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	w.wantStatus("no audit file", w.fetchSVID(w.dialSocket()), unavailable)
}
