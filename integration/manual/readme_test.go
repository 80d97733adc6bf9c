package manual

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const defaultAdminAPIAddress = "unix:api.sock"

var (
	shellPrompt      = regexp.MustCompile(`(?m)^\$ `)
	commandInComment = regexp.MustCompile(`#.*\$\(([^)]+)\)`)
	demoStepDuration = regexp.MustCompile(`(?m) +[0-9.]+ s$`)
)

// TestReadme runs the README's commands in their order, also those in prose and in comments, and checks the output and the code
// that it shows. The README omits lines of output without marking the gaps, so the lines that it has must appear in their order.
func TestReadme(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "curl", "jq", "python3")
	bin := t.TempDir()
	r := newPageReader(t, append(readerEnvironment(bin), "GOBIN="+bin))
	r.dir = harness.Checkout()
	r.values = map[string]string{}
	defer func() { t.Log(&r.transcript) }()
	page := r.adapt.Replace(repo.ReadFile(t, "README.md"))

	var setupOutput string
	proseStart := 0
	runProseUpTo := func(end int) {
		for _, command := range commandsInProse(page[proseStart:end]) {
			r.runCommand(command)
		}
	}
	for _, block := range markdowntest.Blocks(page) {
		runProseUpTo(block.Start)
		proseStart = block.End
		for _, match := range commandInComment.FindAllStringSubmatch(block.Text, -1) {
			r.runCommand(match[1])
		}
		switch block.Language {
		case "sh":
			setupOutput = runReadmeSetup(r, page, block.Text)
		case "text":
			steps := demoStepDuration.ReplaceAllString(setupOutput, "")
			if err := compareOutput(allowOtherLines(block.Text), steps, r.values); err != nil {
				t.Errorf("the demo: %v", err)
			}
		case "go", "python": // checked below, once the programs have run
		case "console":
			runOnDevCluster(r, block.Text)
		default:
			t.Errorf("nothing checks this %q block of the README:\n%s", block.Language, block.Text)
		}
	}
	runProseUpTo(len(page))

	if got := string(r.readFile("unsealed")); got != "two chairs" {
		t.Errorf("the Python code has unsealed %q, want %q", got, "two chairs")
	}
	program := string(r.readFile("orders/main.go"))
	for line := range strings.Lines(markdowntest.First(t, page, "go")) {
		code, _, _ := strings.Cut(line, " // ")
		if !strings.Contains(program, strings.TrimSpace(code)) {
			t.Errorf("the README shows %q, which is not in the generated program:\n%s", code, program)
		}
	}
	if !strings.Contains(r.transcript.String(), "access denied") {
		t.Error("no command was denied access, want the README to show a refused build")
	}
}

// runReadmeSetup runs an sh block, and returns the output of the commands that have ended.
func runReadmeSetup(r *pageReader, page, block string) (output string) {
	r.t.Helper()
	for _, command := range commandsOfBlock("sh", block) {
		switch command {
		case "go test ./...": // the short tier, which CI runs by itself
		case "claviger dev":
			r.dir = r.t.TempDir()
			r.writeFile("app.py", readmePythonProgram(r.t, page))
			r.startServer(command, "Interrupt to stop")
		default:
			output += r.runCommand(command)
		}
	}
	return output
}

// commandsInProse returns the commands that a text quotes. Any inline code with several words counts as one, unless it begins with
// a flag.
func commandsInProse(prose string) (commands []string) {
	for _, match := range inlineCode.FindAllStringSubmatch(prose, -1) {
		if code := match[1]; strings.Contains(code, " ") && !strings.HasPrefix(code, "-") {
			commands = append(commands, code)
		}
	}
	return commands
}

func TestCommandsInProse(t *testing.T) {
	t.Parallel()
	got := commandsInProse("Run `claviger agent -- app` with `--source DIR`, which writes `app.py`.\nThen [run `go version`](x.md).")
	if want := []string{"claviger agent -- app", "go version"}; !slices.Equal(got, want) {
		t.Errorf("commandsInProse = %q, want %q", got, want)
	}
}

// readmePythonProgram returns app.py: the README's code, with the package of the checkout. The program writes what
// that code has unsealed to a file, which proves that a command has run it.
func readmePythonProgram(t *testing.T, page string) []byte {
	t.Helper()
	imports := "import pathlib, sys\nsys.dont_write_bytecode = True\nsys.path.insert(0, " + strconv.Quote(harness.Checkout("clients/python")) + ")\nimport claviger\n"
	code := strings.Join(markdowntest.Code(page, "python"), "")
	return []byte(imports + code + "pathlib.Path('unsealed').write_bytes(data)\n")
}

// runOnDevCluster runs a console block in the folder of 'claviger dev'.
func runOnDevCluster(r *pageReader, block string) {
	r.t.Helper()
	for _, example := range shellPrompt.Split(block, -1)[1:] {
		command, shown, _ := strings.Cut(example, "\n")
		command = shellComment.ReplaceAllString(command, "")
		switch {
		case strings.HasPrefix(command, "claviger api "):
			r.runCommand("claviger api --help", regexp.QuoteMeta(`(default "`+defaultAdminAPIAddress+`")`))
			r.startServer(command, "Interrupt to stop")
		case strings.Contains(shown, "access denied"):
			r.typeCommand(command, allowOtherLines(shown+"exit status 1\n"))
		default:
			r.typeCommand(command, allowOtherLines(shown))
		}
	}
}

// allowOtherLines returns a pattern for compareOutput that accepts any lines before, between and after the shown ones.
func allowOtherLines(shown string) string {
	return "…\n" + strings.ReplaceAll(shown, "\n", "\n…\n")
}
