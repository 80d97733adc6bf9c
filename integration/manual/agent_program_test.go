package manual

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	ordersAgent = "claviger agent --machine m1 --image orders --policy dev/orders "
	sealByCurl  = `curl -sSf -o /dev/null -H "Authorization: Bearer $CLAVIGER_AGENT_TOKEN" -H "Additional-Data: -" -d x $CLAVIGER_AGENT/v1/claviger/seal/orders`
)

var streamMiB = flag.Int("stream.mib", 256, "the size of the file in TestStreamsNeedConstantMemory")

func TestAgentRunsAProgram(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "curl")
	r := readerWithDev(t)
	r.runCommand("claviger init guest orders")

	r.runCommand(ordersAgent + "-- true")
	r.runCommand(ordersAgent+"-- sh -c 'exit 7'; echo code $?", "^code 7$")
	r.runCommand(ordersAgent+"-- sh -c 'kill -9 $$'; echo code $?", "^code 137$")
	r.runCommand("echo input | "+ordersAgent+"-- cat", "^input$")
	r.runCommand(ordersAgent+"-- absent; echo code $?", "absent cannot be run", "^code 2$")
	r.runCommand("! "+ordersAgent+"true", "write -- before its name")
	r.runCommand("! claviger agent --machine m1 --image orders -- true", "this guest has no policy")
	r.runCommand("! claviger agent --machine m1 --image orders --require-policy=false -- true", "sealing needs a policy")
	r.runCommand("http_proxy=http://" + harness.Address(t) + " " + ordersAgent + "-- sh -c '" + sealByCurl + "'")
	if os.Geteuid() == 0 {
		r.runCommand(ordersAgent+"--user nobody -- sh -c '"+sealByCurl+"; id -un'", "^nobody$")
	}

	// A program can still seal after a signal. If it does not exit, it ends with the agent.
	r.writeFile("stubborn", []byte(`trap '`+sealByCurl+` && echo sealed' TERM; echo "started $$"; while :; do sleep 0.1; done`))
	asOtherUser := ""
	if _, err := exec.LookPath("setpriv"); err == nil && os.Geteuid() == 0 { // a change of user clears the parent's death signal
		asOtherUser = "setpriv --reuid 65534 "
	}
	agent := r.startInBackground("exec " + ordersAgent + "-- " + asOtherUser + `sh -c "$(cat stubborn)"`)
	program := awaitMatch(t, agent, `started (\d+)\n`)
	signalProcess(t, agent, syscall.SIGTERM)
	awaitMatch(t, agent, `(sealed)`)
	signalProcess(t, agent, syscall.SIGKILL)
	harness.Eventually(t, func() error {
		if status, err := os.ReadFile("/proc/" + program + "/status"); err == nil && !bytes.Contains(status, []byte("zombie")) {
			return fmt.Errorf("the program has outlived its agent:\n%s", status)
		}
		return nil
	})
}

func awaitMatch(t *testing.T, p *processtest.Process, pattern string) (group string) {
	t.Helper()
	harness.Eventually(t, func() error {
		match := regexp.MustCompile(pattern).FindStringSubmatch(p.Output())
		if match == nil {
			return fmt.Errorf("the output does not match %q:\n%s", pattern, p.Output())
		}
		group = match[1]
		return nil
	})
	return group
}

func signalProcess(t *testing.T, p *processtest.Process, signal syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(p.Cmd.Process.Pid, signal); err != nil {
		t.Fatal(err)
	}
}

// The bodies have 1,600 MiB in all.
func TestHundredLargeBodiesNeedLittleMemory(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const maxPeakMiB = 400
	r := readerWithDev(t)
	r.runCommand("claviger init guest orders")
	address := harness.Address(t)
	agent := r.startInBackground("exec " + ordersAgent + "--listen " + address + " --token-file token")
	awaitMatch(t, agent, `(ready)`)
	token := string(r.readFile("token"))
	seal := func(body []byte) string {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+"/v1/claviger/seal/orders", bytes.NewReader(body))
		if err != nil {
			return err.Error()
		}
		request.Header = http.Header{"Authorization": {"Bearer " + token}, "Additional-Data": {"-"}}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		if _, err := io.Copy(io.Discard, response.Body); err != nil {
			return err.Error()
		}
		return response.Status
	}

	large := make([]byte, 16<<20)
	outcomes := make([]string, 100)
	var calls sync.WaitGroup
	for i := range outcomes {
		calls.Go(func() { outcomes[i] = seal(large) })
	}
	if got := seal([]byte("small")); got != "200 OK" {
		t.Errorf("a small request got %q", got)
	}
	calls.Wait()
	all := strings.Join(outcomes, "\n")
	served, refused := strings.Count(all, "200 OK"), strings.Count(all, "429 Too Many")
	peak, _ := strconv.Atoi(strings.TrimSpace(r.runCommand(fmt.Sprintf(`awk '/VmHWM/ {print int($2 / 1024)}' /proc/%d/status`, agent.Cmd.Process.Pid))))
	t.Logf("%d were served and %d refused, with a peak of %d MiB", served, refused, peak)
	if served == 0 || served+refused != len(outcomes) || peak == 0 || peak > maxPeakMiB {
		t.Errorf("want at most %d MiB, and no other outcome:\n%s", maxPeakMiB, all)
	}
}

// The tutorial's program seals and opens a file that is larger than the agent's memory.
func TestStreamsNeedConstantMemory(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const maxPeakMB = 150
	shelltest.NeedPrograms(t, "python3")
	r := readerWithDev(t)
	r.runCommand("claviger init guest orders")
	_, section, _ := strings.Cut(repo.ReadFile(t, languagesTutorial), "## Seal a large file")
	r.writeFile("stream.py", []byte(markdowntest.First(t, section, "python")))
	r.writeFile("both", []byte(fmt.Sprintf(`export PYTHONPATH=%q PYTHONDONTWRITEBYTECODE=1
truncate -s %dM video
python3 stream.py seal label video sealed
python3 stream.py unseal label sealed copy
cmp video copy
truncate -s -65552 sealed
python3 stream.py unseal label sealed cut 2>/dev/null || true
awk '/VmHWM/ {print "peak", int($2 * 1.024 / 1000)}' /proc/$PPID/status`, harness.Checkout("clients/python"), *streamMiB)))
	output := r.runCommand(ordersAgent+"-- sh -e both && test ! -e cut", `^peak \d+$`)
	peak, _ := strconv.Atoi(regexp.MustCompile(`peak (\d+)`).FindStringSubmatch(output)[1])
	t.Logf("with %d MiB, the agent had a peak of %d MB", *streamMiB, peak)
	if peak == 0 || peak > maxPeakMB {
		t.Errorf("want at most %d MB", maxPeakMB)
	}
}
