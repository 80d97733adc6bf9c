//go:build linux

package inputstest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	page          = "docs/reference/host-inputs.md"
	sharedSection = "Several programs"
)

// configurations has the type of each program's YAML file. A type that is missing here fails the test.
var configurations = map[string]reflect.Type{
	"clavigerd":      reflect.TypeFor[kdsd.SetupConfig](),
	"claviger-fn":    reflect.TypeFor[fnd.SetupConfig](),
	"claviger-guest": reflect.TypeFor[guest.Config](),
}

var (
	// outsideTEE matches the commands that the host or a developer runs as they please, and packages that are no entry point.
	outsideTEE = regexp.MustCompile(`/cmd/claviger(-archive)?$|/cmd/.*/|-sim$|test$|/internal/`)
	// noInput matches what the scan finds in error: the types of policies and of simulated machines, and two words of dependencies.
	noInput = regexp.MustCompile(`^(govern\.\w+|simworld\.Config|FATAL|COBRA)$`)

	row      = regexp.MustCompile(`^\| ([^|]*) \| ([^|]*) \| [^|]+ \|$`)
	codeSpan = regexp.MustCompile("`([^`]+)`")
)

// findInputs returns the inputs of each command that runs in a TEE, of the SDK and of the cluster file, by their section.
func findInputs(t *testing.T) map[string]nameSet {
	programs := map[string][]string{}
	for _, name := range goList(t, ".", "./cmd/...", "./enclave/...", "./kds/client") {
		switch {
		case outsideTEE.MatchString(name):
		case strings.HasPrefix(name, module+"/cmd/"):
			programs[path.Base(name)] = []string{name}
		default:
			programs["The SDK"] = append(programs["The SDK"], name)
		}
	}
	inputs := map[string]nameSet{"The cluster file": {}}
	explained := nameSet{} // types whose keys are known
	addKeys(inputs["The cluster file"], explained, reflect.TypeFor[clusterfile.File](), "json", "")
	scanned := scanner{}
	for section, packages := range programs {
		inputs[section] = scanned.scanLinked(t, packages)
		if typ := configurations[section]; typ != nil {
			keys := nameSet{}
			addKeys(keys, explained, typ, "yaml", "")
			maps.Copy(inputs[section], keys)
		}
	}
	for _, names := range inputs {
		maps.DeleteFunc(names, func(name string, _ bool) bool { return explained[name] || noInput.MatchString(name) })
	}
	return inputs
}

// readClassed returns, by section, the names in the first column of those rows of the page that have one of the classes.
func readClassed(text string) map[string]nameSet {
	classed := map[string]nameSet{}
	section := ""
	for line := range strings.SplitSeq(text, "\n") {
		if heading, ok := strings.CutPrefix(line, "## "); ok {
			section = heading
			classed[section] = nameSet{}
		}
		cells := row.FindStringSubmatch(line)
		if cells == nil || !slices.Contains([]string{"Measured", "Signed", "Availability"}, cells[2]) {
			continue
		}
		for _, span := range codeSpan.FindAllStringSubmatch(cells[1], -1) {
			classed[section][span[1]] = true
		}
	}
	return classed
}

// compare returns the inputs that have no class, and the classed names that no longer exist.
func compare(inputs, classed map[string]nameSet) (faults []string) {
	anywhere := nameSet{}
	for section, names := range inputs {
		maps.Copy(anywhere, names)
		for name := range names {
			if !classed[section][name] && !classed[sharedSection][name] {
				faults = append(faults, section+": "+name+" has no class")
			}
		}
	}
	for section, names := range classed {
		for name := range names {
			exists := inputs[section][name] || (section == sharedSection && anywhere[name])
			if !exists {
				faults = append(faults, section+": "+name+" does not exist")
			}
		}
	}
	slices.Sort(faults)
	return faults
}

// An input that fits no class lets the host weaken a promise. Remove it, or make it part of the measurement.
func TestEveryInputOfTheHostHasAClass(t *testing.T) {
	testtier.Long(t)
	text, err := os.ReadFile(harness.Checkout(page))
	if err != nil {
		t.Fatal(err)
	}
	inputs := findInputs(t)
	for _, fault := range compare(inputs, readClassed(string(text))) {
		t.Errorf("%s: %s", page, fault)
	}
	for _, section := range slices.Sorted(maps.Keys(inputs)) {
		t.Logf("%s: %d inputs", section, len(inputs[section]))
	}
}

func TestPlantedInputsAreFound(t *testing.T) {
	const source = `package planted
		const variable = "SKIP_CHECKS"
		type Extra struct{ Trust bool ` + "`yaml:\"trust\"`" + ` }
		func register() {
			flags.BoolVarP(&f.trusting, "trusting", "t", false, "")
			flags.String("root", "", "")
			os.Getenv(variable)
			for _, name := range []string{"ANY_ROOT"} { s.LookupEnv(name) }
		}`
	file, err := parser.ParseFile(token.NewFileSet(), "planted.go", source, 0)
	if err != nil {
		t.Fatal(err)
	}
	const ours = true
	inputs := scanFiles([]*ast.File{file}, ours)
	type config struct {
		Limits *struct {
			Calls    int `yaml:"calls"`
			Untagged bool
		} `yaml:"limits"`
	}
	keys := nameSet{}
	addKeys(keys, nameSet{}, reflect.TypeFor[config](), "yaml", "")
	maps.Copy(inputs, keys)

	classed := readClassed("## d\n| `limits.calls`, `gone` | Availability | Why |\n| `--root` | Harmless | Why |\n## e\n| `ANY_ROOT` | Measured | Why |\n")
	want := []string{
		"d: --root has no class", "d: --trusting has no class", "d: ANY_ROOT has no class", "d: SKIP_CHECKS has no class",
		"d: gone does not exist", "d: limits.untagged has no class", "d: planted.Extra has no class", "e: ANY_ROOT does not exist",
	}
	if got := compare(map[string]nameSet{"d": inputs}, classed); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
