package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// A recording never changes. This file translates its command lines and its texts for people into those of the checkout.

// renamedFlags lists the recorded flags that the checkout knows under another name.
var renamedFlags = []struct{ command, old, current string }{
	{"claviger key derive", "--constraint", "--policy"},
	{"claviger key public", "--constraint", "--policy"},
	{"claviger app call", "--constraint", "--policy"},
	{"claviger key", "--counter", "--key-version"},
	{"claviger app call", "--counter", "--key-version"},
	{"claviger store", "--counter", "--key-version"},
}

// commandLine returns the arguments with which the site's claviger prints JSON. An earlier release gets its own names of flags.
func (s *site) commandLine(args []string) []string {
	line := append([]string{"--json"}, args...)
	if s.bin != s.c.bin {
		return line
	}
	for _, flag := range renamedFlags {
		if at := slices.Index(line, flag.old); at >= 0 && strings.HasPrefix(commandIn(args), flag.command) {
			line[at] = flag.current
		}
	}
	return line
}

// declareOpenProject takes the step of UPGRADING.md before the checkout deploys a project that a release up to 0.14.0 left open
// by listing no callers.
func (s *site) declareOpenProject(args []string) error {
	dir := slices.Index(args, "--dir") + 1
	if s.bin != s.c.bin || dir == 0 || !slices.Equal(args[:2], []string{"fn", "deploy"}) {
		return nil
	}
	return s.editFiles(func(project []byte) []byte {
		if saysWhoMayCall.Match(project) {
			return project
		}
		return append(project, "open_to_any_caller: true\n"...)
	}, args[dir]+"/project.yaml")
}

var saysWhoMayCall = regexp.MustCompile(`(?m)^(callers|open_to_any_caller):`)

// rewordedHistory turns the phrases of a policy's history, as releases up to 0.14.0 printed them in JSON, into today's.
var rewordedHistory = strings.NewReplacer(
	"lets in   ", "allows    ",
	"shuts out ", "revokes   ",
	", and last ", ", and are valid for ",
	"keys get counter ", "creates key version ",
	"; those of before can still be asked for by their counter", "; earlier versions remain available",
	"nobody gets keys of counter ", "disables key versions up to ",
	" or before, until 'claviger key enable", ", until 'claviger key enable",
	"NOBODY gets keys of counter ", "PERMANENTLY retires key versions up to ",
	" or before any more: what they protect is lost", ": data encrypted with them is lost",
	" is gone for good: if it still has data, that is LOST", " no longer exists: any data that it still has is LOST",
)

// rewordHistory changes the recorded history of a policy in place. It ignores other values.
func rewordHistory(history any) {
	events, _ := history.([]any)
	for _, event := range events {
		members, _ := event.(object)
		says, _ := members["says"].([]any)
		for i, line := range says {
			says[i] = rewordedHistory.Replace(fmt.Sprint(line))
		}
	}
}

// forCheckout translates a reading of the repair that releases up to 0.14.0 had, which took several rounds. It returns false if
// the reading is about a setting that no longer exists. Other readings stay as they are.
func (r reading) forCheckout() (_ reading, exists bool) {
	if r.Of == ofRevocations && slices.Contains(r.Args, waitingPolicy) {
		return waitingRevocationIsFinished, true
	}
	switch commandIn(r.Args) {
	case "claviger key derive": // without a policy, it needs a generation after the check's recovery
		if !slices.ContainsFunc(r.Args, func(arg string) bool { return arg == "--generation" || strings.HasPrefix(arg, "POLICY:") }) {
			r.Args = slices.Concat(r.Args, []string{"--generation", "1"})
		}
	case "claviger run":
		if at := slices.Index(r.Args, "--timeout"); r.Refused && at >= 0 { // it waits for a closed policy until then
			r.Args = slices.Concat(r.Args[:at+1], []string{closedWait}, r.Args[at+2:])
		}
	case "claviger cluster close-after-loss":
		return r, false
	case "claviger policy reopen":
		return closedPolicyIsRepaired, true
	case "claviger cluster status":
		if r.Of == ofClosing {
			r.Want = maps.Clone(r.Want)
			r.Want["unconfirmed_policies"] = r.Want["closed_policies"] // the repair of reopenedPolicy has also confirmed it
		}
	case "claviger repair":
		r.Args = slices.DeleteFunc(slices.Clone(r.Args), func(arg string) bool { return arg == "--all" || arg == "--confirm" })
		r.Want = repairReport(r.Args[1], r.Want)
	}
	return r, true
}

// repairReport translates what a recording wants from 'repair' with a first argument.
func repairReport(first string, want object) object {
	switch {
	case first == reopenedPolicy:
		return object{"policies": []any{object{"closed": false, "unconfirmed": false}}}
	case want["complete"] != nil: // the other members described the state before the check's own recovery
		return object{"complete": want["complete"]}
	case want != nil && want["policies"] == nil && strings.Contains(first, "/"):
		return object{"policies": []any{want}}
	}
	return want
}
