package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const defaultAdminAPIAddress = "127.0.0.1:7420"

var (
	shellPrompt      = regexp.MustCompile(`(?m)^\$ `)
	demoStepDuration = regexp.MustCompile(`(?m) +[0-9.]+ s$`)
)

// TestReadme runs the README's commands, and checks the output and the Go code that it shows. The README omits lines of output
// without marking the gaps, so the lines that it has must appear in their order.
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
	for _, block := range markdowntest.Blocks(page) {
		switch {
		case block.Language == "sh":
			setupOutput = runReadmeSetup(r, block.Text)
		case block.Language == "text":
			steps := demoStepDuration.ReplaceAllString(setupOutput, "")
			if err := compareOutput(allowOtherLines(block.Text), steps, r.values); err != nil {
				t.Errorf("the demo: %v", err)
			}
		case block.Language == "go": // checked below, once the program has been generated
		case block.Language == "python":
			runUnderAgent(r, block.Text)
		case block.Language == "console" && strings.Contains(block.Text, "--cluster lab"):
			runOnTutorialCluster(r, block.Text)
		case block.Language == "console":
			runOnDevCluster(r, block.Text)
		default:
			t.Errorf("nothing checks this %q block of the README:\n%s", block.Language, block.Text)
		}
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
func runReadmeSetup(r *pageReader, block string) (output string) {
	r.t.Helper()
	for _, command := range commandsOfBlock("sh", block) {
		switch command {
		case "go test ./...": // the short tier, which CI runs by itself
		case "claviger dev":
			r.dir = r.t.TempDir()
			r.startServer(command, "Interrupt to stop")
		default:
			output += r.runCommand(command)
		}
	}
	return output
}

// runUnderAgent runs Python code that calls the tutorial's function agent, and leaves what it has unsealed in the variable data.
func runUnderAgent(r *pageReader, code string) {
	r.t.Helper()
	definition, _, _ := strings.Cut(markdowntest.First(r.t, repo.ReadFile(r.t, languagesTutorial), "python"), "\nfile = ")
	r.writeFile("app.py", []byte(definition+code+"print(data)\n"))
	r.runCommand("claviger init guest shop")
	r.runCommand("claviger agent --machine m1 --image shop --policy dev/shop -- python3 app.py", "^b'two chairs'$")
}

// runOnDevCluster runs a console block in the folder of 'claviger dev'.
func runOnDevCluster(r *pageReader, block string) {
	r.t.Helper()
	apiAddress := harness.Address(r.t)
	block = strings.ReplaceAll(block, defaultAdminAPIAddress, apiAddress)
	for _, example := range shellPrompt.Split(block, -1)[1:] {
		command, shown, _ := strings.Cut(example, "\n")
		command = shellComment.ReplaceAllString(command, "")
		switch {
		case strings.HasPrefix(command, "claviger api "):
			r.runCommand("claviger api --help", regexp.QuoteMeta(`(default "`+defaultAdminAPIAddress+`")`))
			r.startServer(command+" --listen "+apiAddress, "Interrupt to stop")
		case strings.Contains(shown, "access denied"):
			r.typeCommand(command, allowOtherLines(shown+"exit status 1\n"))
		default:
			r.typeCommand(command, allowOtherLines(shown))
		}
	}
}

// runOnTutorialCluster bootstraps the three nodes of the cluster tutorial, and runs a console block in the same shell.
func runOnTutorialCluster(r *pageReader, block string) {
	r.t.Helper()
	const heading = "## Lose a node"
	bootstrap, _, found := strings.Cut(repo.ReadFile(r.t, clusterTutorial), heading)
	if !found {
		r.t.Fatalf("%s has no heading %q", clusterTutorial, heading)
	}

	// The bootstrap prints a key too, which must not count as the README's output.
	script := "{\n" + withFreeNodePorts(r.t, markdowntest.Script(bootstrap)) + "} >bootstrap.log\n"
	var shown string
	for _, example := range shellPrompt.Split(block, -1)[1:] {
		command, output, _ := strings.Cut(example, "\n")
		script += command + "\n"
		shown += output
	}
	script += "kill -9 $(jobs -p); wait\n"
	out := shelltest.RunWithEnv(r.t, r.env, r.t.TempDir(), script)
	if err := compareOutput(allowOtherLines(shown), out, r.values); err != nil {
		r.t.Errorf("the maintenance wave: %v", err)
	}
}

// allowOtherLines returns a pattern for compareOutput that accepts any lines before, between and after the shown ones.
func allowOtherLines(shown string) string {
	return "…\n" + strings.ReplaceAll(shown, "\n", "\n…\n")
}
