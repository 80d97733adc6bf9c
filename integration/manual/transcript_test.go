package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// A pageReader follows pages of the manual, and compares what happens with what they show. The pages use this notation:
//
//   - A console block has commands after "$ ", each followed by its whole output, except progress lines and the reminders of the simulator and of the cluster that a command signs for.
//   - "…" stands for any text within a line. Alone on a line, it stands for any number of lines.
//   - 16 hexadecimal digits and "…" stand for one value throughout a page, also in commands. Other digits stand for another value.
//   - The table of 'claviger audit' may repeat a row with another time or node, because a client asks a second node if the first is slow.
//     For the same reason, a page must not show how many key releases a cluster of several nodes has recorded.
//   - A command must fail if its output shows an error, and succeed otherwise.
//   - A block that follows "`PATH`:" replaces that file, or patches it if it is a diff.
//   - "Stop the app with Ctrl+C", or the function host, stops the server that was started last.
//
// tutorials_test.go lists how such a run differs from a reader's.
// TestGuidesLoseNothing reads the guides on recovery, rotation and backups in another way, which guides_notation_test.go describes.
type pageReader struct {
	*userShell
	adapt  *strings.Replacer // puts free ports into commands, files and output
	values map[string]string // the real value of each shortened one
	server *processtest.Process
}

var (
	pageStep       = regexp.MustCompile("(?s)Stop the (?:app|function host) with Ctrl\\+C|(?:`([a-z]+/[a-z/]+\\.(?:go|js)|(?:app|counter|stream|test_counter|counter\\.test)\\.(?:py|mjs))`:\n\n)?" + markdowntest.BlockPattern)
	typedCommand   = regexp.MustCompile(`^((?:.*\\\n)*.*)\n((?s).*)`)
	setsVariable   = regexp.MustCompile(`^((?:export )?)([A-Z0-9_]+)=(\S+|\$\(.*\))$`)
	startsServer   = regexp.MustCompile(`^claviger (dev|agent|api|sim pcs)\b|^(clavigerd|claviger-fn)-sim |notes/notes$`)
	showsError     = regexp.MustCompile(`(?m)^claviger [a-z ]+: |level=ERROR|^exit status 1$`)
	shortenedValue = regexp.MustCompile(`[0-9a-f]{16}…`)
	omittedLines   = regexp.MustCompile(`(?m)^((\{"level":"WARN","msg":")?using the simulator in |signing for cluster |go: downloading |waiting for .*, for at most |claviger: waiting for the cluster at ).*\n`)
	auditRow       = regexp.MustCompile(`^\S+Z  ((?:released|refused) .*?)(?: at node .*)?\n$`)
)

func (r *pageReader) followPage(name string) {
	r.t.Helper()
	r.values = map[string]string{}
	if r.followText(r.adapt.Replace(repo.ReadFile(r.t, name))) == 0 {
		r.t.Fatalf("%s has no commands", name)
	}
}

// followText follows a page or a part of one, and returns the number of its commands.
func (r *pageReader) followText(page string) (commands int) {
	r.t.Helper()
	for _, step := range pageStep.FindAllStringSubmatch(page, -1) {
		switch file, language, text := step[1], step[2], step[3]; {
		case strings.HasPrefix(step[0], "Stop the "):
			r.server.End(syscall.SIGINT)
		case language == "console":
			for _, example := range regexp.MustCompile(`(?m)^\$ `).Split(text, -1)[1:] {
				parts := typedCommand.FindStringSubmatch(example)
				r.typeCommand(parts[1], parts[2])
				commands++
			}
		case file != "" && language == "diff":
			before := regexp.MustCompile(`(?m)^(\+.*\n|.)`).ReplaceAllString(text, "")
			after := regexp.MustCompile(`(?m)^(-.*\n|.)`).ReplaceAllString(text, "")
			r.writeFile(file, []byte(texttest.ReplaceOnce(r.t, string(r.readFile(file)), before, after)))
		case file != "":
			if err := os.MkdirAll(filepath.Join(r.dir, filepath.Dir(file)), 0o700); err != nil {
				r.t.Fatal(err)
			}
			r.writeFile(file, []byte(text))
		}
	}
	return commands
}

// typeCommand runs one command of a console block, and compares its output with shown. Each command has its own shell, so changes of folder
// and variables are saved for the later ones.
func (r *pageReader) typeCommand(command, shown string) {
	r.t.Helper()
	command = shortenedValue.ReplaceAllStringFunc(command, func(short string) string { return r.values[short] })
	if strings.HasPrefix(command, "cd ") {
		r.variables += command + " || exit\n"
		return
	}
	if variable := setsVariable.FindStringSubmatch(command); variable != nil {
		export, name := variable[1], variable[2]
		value, err := r.newCommand(command + ` && printf %q "$` + name + `"`).Output()
		if err != nil {
			r.t.Fatalf("%s: %v", command, err)
		}
		r.variables += fmt.Sprintf("%s%s=%s\n", export, name, value)
		return
	}
	p := r.startInBackground(command)
	mustFail := showsError.MatchString(shown)
	runsProgram := strings.Contains(command, " -- ") // such an agent exits with its program
	if startsServer.MatchString(command) && !runsProgram && !mustFail {
		r.server = p
		shown += "…\n" // a server goes on logging
		harness.Eventually(r.t, func() error { return compareOutput(shown, p.Output(), r.values) })
	} else if err := p.Wait(); (err != nil) != mustFail {
		r.t.Fatalf("%s ends with %v:\n%s\nThe page shows:\n%s", command, err, p.Output(), shown)
	} else if err := compareOutput(shown, withoutRepeatedRows(p.Output()), r.values); err != nil {
		r.t.Errorf("%s: %v", command, err)
	}
	fmt.Fprintln(&r.transcript, p.Output())
}

// withoutRepeatedRows drops each row of an audit table that differs from an earlier one only in its time and node.
func withoutRepeatedRows(out string) string {
	var kept strings.Builder
	seen := map[string]bool{}
	for line := range strings.Lines(out) {
		if row := auditRow.FindStringSubmatch(line); row != nil {
			if seen[row[1]] {
				continue
			}
			seen[row[1]] = true
		}
		kept.WriteString(line)
	}
	return kept.String()
}

// compareOutput checks real output against the output on a page, and adds the shortened values that it learns to values.
func compareOutput(shown, out string, values map[string]string) error {
	pattern := shortenedValue.ReplaceAllLiteralString(regexp.QuoteMeta(shown), `([0-9a-f]{16,})\x{2026}?`)
	pattern = regexp.MustCompile(`(?m)^…\n`).ReplaceAllLiteralString(pattern, `(?:.*\n)*?`)
	out = omittedLines.ReplaceAllString(out, "")
	match := regexp.MustCompile("^" + strings.ReplaceAll(pattern, "…", ".*") + "$").FindStringSubmatch(out)
	if match == nil {
		return fmt.Errorf("the output is\n%s\nbut the page shows\n%s", out, shown)
	}
	for i, short := range shortenedValue.FindAllString(shown, -1) {
		value := match[i+1]
		for other, known := range values {
			if (other == short) != (known[:16] == value[:16]) {
				return fmt.Errorf("the page shows %s as %s, and %s as %s", known, other, value, short)
			}
		}
		if len(value) > len(values[short]) { // commands shorten some values themselves
			values[short] = value
		}
	}
	return nil
}

// In these cases, A and B stand for shortened values on a page, and 1 and 2 for full values in the output.
func TestCompareOutput(t *testing.T) {
	t.Parallel()
	expand := strings.NewReplacer("A", strings.Repeat("a", 16)+"…", "B", strings.Repeat("b", 16)+"…", "1", strings.Repeat("1", 64), "2", strings.Repeat("2", 64))
	for _, c := range []struct {
		shown, out string
		matches    bool
	}{
		{"x …\n…\nz\n", "x y\nmore\nlines\nz\n", true},
		{"x …\n", "x y\nmore\n", false},
		{"", "a warning\n", false},
		{"", "claviger: waiting for the cluster at localhost:7400, for up to 5m0s: no answer yet\n", true},
		{"A B A\n", "1 2 1\n", true},
		{"A A\n", "1 2\n", false},
		{"A B\n", "1 1\n", false},
	} {
		if err := compareOutput(expand.Replace(c.shown), expand.Replace(c.out), map[string]string{}); (err == nil) != c.matches {
			t.Errorf("compareOutput(%q, %q) = %v, want a match: %t", c.shown, c.out, err, c.matches)
		}
	}
}

func TestWithoutRepeatedRows(t *testing.T) {
	t.Parallel()
	const (
		release      = "2027-01-09T22:44:41Z  released  build  one  secret \"db\", version 1\n"
		otherMachine = "2027-01-09T22:44:41Z  released  build  two  secret \"db\", version 1\n"
		refusal      = "2027-01-09T22:44:41Z  refused   build  two  secret \"db\": policy_denied (RTMR1) at node a\n"
		noRows       = "text\ntext\n"
	)
	repeated := strings.NewReplacer(":41Z", ":42Z", "node a", "node b").Replace
	out := release + repeated(release) + otherMachine + refusal + repeated(refusal) + noRows
	if got, want := withoutRepeatedRows(out), release+otherMachine+refusal+noRows; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
