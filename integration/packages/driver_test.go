//go:build linux

package packages

import (
	"encoding/json"
	"os/exec"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

// A driver makes calls in one language, with the name "test". Most calls are methods of Keys. The others are:
//
//   - read NAME PATH, and append NAME PATH TEXT, for a state in a file. The change of the text "fail" fails with the code "own".
//   - append-at-once NAME PATH WORDS appends each word and a space, with all the concurrency of its language. It tolerates "overtaken".
//   - open, seal-number, abandon-streams and compare-seals, which Go lacks.
type driver struct {
	t        testing.TB
	language string
	send     func(args []string) reply
	// onStep, if set, runs when the store of append has "loaded", is "replacing" or has "replaced". False makes the store refuse.
	onStep func(step string) bool
}

// reply is a line from a driver's process. The test answers a step with true or false.
type reply struct {
	Step   string
	Result []byte
	Code   string
	Detail string
}

var packageLanguages = []string{"python", "node"}

func (s *site) startDriver(t testing.TB, language string) *driver {
	d := &driver{t: t, language: language}
	if language == "go" {
		d.send = s.openInGo(t, d.passes)
		return d
	}
	cmd := exec.Command(debianPython, harness.Checkout("clients/python/tests/driver.py"))
	if language == "node" {
		cmd = exec.Command("node", harness.Checkout("clients/node/test/driver.js"))
	}
	cmd.Env = s.env
	requests := json.NewEncoder(must(cmd.StdinPipe())(t))
	replies := json.NewDecoder(must(cmd.StdoutPipe())(t))
	harness.Start(t, language, cmd)
	d.send = func(args []string) reply {
		var binary [][]byte
		for _, arg := range args {
			binary = append(binary, append([]byte{}, arg...))
		}
		for request := any(binary); ; {
			var r reply
			if requests.Encode(request) != nil || replies.Decode(&r) != nil {
				return reply{Code: "the driver has ended"}
			}
			if r.Step == "" {
				return r
			}
			request = d.passes(r.Step)
		}
	}
	return d
}

func (d *driver) passes(step string) bool { return d.onStep == nil || d.onStep(step) }

// call returns the result of a call that must succeed.
func (d *driver) call(args ...string) string {
	d.t.Helper()
	r := d.send(args)
	if r.Code != "" {
		d.t.Fatalf("%s: %.60q fails with %s: %s", d.language, args, r.Code, r.Detail)
	}
	return string(r.Result)
}

func (d *driver) want(result string, args ...string) {
	d.t.Helper()
	if got := d.call(args...); got != result {
		d.t.Errorf("%s: %.60q = %.60q, want %.60q", d.language, args, got, result)
	}
}

// wantCode returns the error's detail.
func (d *driver) wantCode(code string, args ...string) string {
	d.t.Helper()
	r := d.send(args)
	if r.Code != code {
		d.t.Errorf("%s: %.60q has the code %q (%s), want %q", d.language, args, r.Code, r.Detail, code)
	}
	return r.Detail
}

// onceAt runs an action at the next step of that name.
func (d *driver) onceAt(step string, action func()) {
	d.onStep = func(reached string) bool {
		if reached == step {
			d.onStep = nil
			action()
		}
		return true
	}
}
