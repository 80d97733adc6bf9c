//go:build unix

package operate

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/console"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// startConsole runs the console for the folder production, and returns a function that reads its data as the page does.
func (l *deployment) startConsole() (get func(name string, answer any)) {
	ctx, cancel := context.WithCancel(l.t.Context())
	printed, out := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer out.Close()
		args := []string{"console", "--json", "--cluster", l.pathOf("production"), "--sim", l.pathOf("world.json")}
		clitest.Program(console.Command)(ctx, args, nil, strings.NewReader(""), out, l.t.Output())
	}()
	l.t.Cleanup(func() {
		cancel()
		printed.Close()
		<-ended
	})
	var page struct{ URL string }
	must(l.t, json.NewDecoder(printed).Decode(&page))
	address, secret, _ := strings.Cut(page.URL, "#")
	return func(name string, answer any) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"data/"+name, nil)
		must(l.t, err)
		req.Header.Set("Authorization", "Bearer "+secret)
		response, err := http.DefaultClient.Do(req)
		must(l.t, err)
		defer response.Body.Close()
		must(l.t, json.NewDecoder(response.Body).Decode(answer))
	}
}

// The console gets only the folder, and runs on while a node moves to another address.
func TestConsoleFollowsAReplacedNode(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	l := newCluster(t, "a", "b", "c")
	get := l.startConsole()
	awaitOverview := func(wantFaults string, wantUnread int) {
		l.waitUntil("the faults '"+wantFaults+"'", func() bool {
			var overview struct{ Waits []struct{ What string } }
			var recent struct {
				Nodes   int
				Missing []string
			}
			get("cluster", new(any))
			get("waits", &overview)
			get("recent", &recent)
			faults := ""
			for _, wait := range overview.Waits {
				faults += wait.What
			}
			return faults == wantFaults && recent.Nodes == 3 && len(recent.Missing) == wantUnread
		})
	}
	awaitOverview("", 0)

	l.vms["c"].Stop()
	awaitOverview("Node c does not answer.", 1)

	replacement := l.newVM("c2").bootDaemon()
	l.editSpec(func(s *clusterspec.Spec) { s.Nodes["c"] = replacement.addressAt(0) })
	l.wantOutput(0, "3 nodes vote", apply)
	awaitOverview("", 0)
}
