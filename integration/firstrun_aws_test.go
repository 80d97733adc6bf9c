package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	awsPage = "docs/how-to/aws.md"
	// awsNodes stands on the page for the module's output "nodes".
	awsNodes = "--node 198.51.100.1 --node 198.51.100.2 --node 198.51.100.3"
)

// awsCommands returns the commands of the page, up to the first key and after it.
func awsCommands(t *testing.T) (untilKey, afterKey []string) {
	t.Helper()
	all := strings.Split(strings.TrimSpace(strings.ReplaceAll(shellOf(readPage(t, awsPage)), "\\\n  ", "")), "\n")
	key := slices.IndexFunc(all, func(command string) bool { return strings.Contains(command, "claviger-guest run") })
	if key < 0 {
		t.Fatal("no command of the page asks for a key")
	}
	return all[:key+1], all[key+1:]
}

func TestFirstRunOnAWSHasTenCommands(t *testing.T) {
	page := readPage(t, awsPage)
	untilKey, afterKey := awsCommands(t)
	t.Logf("%d commands:\n%s", len(untilKey), strings.Join(untilKey, "\n"))
	if len(untilKey) > 10 {
		t.Errorf("%d commands, and the promise is 10", len(untilKey))
	}
	if strings.Count(page, "```") != 2*strings.Count(page, "```sh\n") {
		t.Error("the page has a block that is not counted")
	}
	for _, command := range slices.Concat(untilKey, afterKey) {
		if strings.ContainsAny(command, ";&|`$(") || strings.Contains(command, "sh -c") {
			t.Errorf("%q can hide several commands", command)
		}
	}
	variables := readPage(t, "deploy/aws/variables.tf")
	for _, name := range regexp.MustCompile(`-var '?(\w+)=`).FindAllStringSubmatch(page, -1) {
		if !strings.Contains(variables, fmt.Sprintf("variable %q", name[1])) {
			t.Errorf("the module has no variable %s", name[1])
		}
	}
}

// playedShop stands in for ssh. The real claviger-guest must read the module's configuration and the cluster file, and refuse only the
// simulated root. Its simulated twin then gets the key, and has the file in another folder.
const playedShop = `
ssh() {
  [ "${*:1:4}" = 'ubuntu@198.51.100.4 sudo claviger-guest run' ] && cluster=$(cat) &&
    [[ $(claviger-guest --check guest.yaml 2>&1 <<<"$cluster") = *'different roots of trust'* ]] &&
    shift 4 && set -- "${@/\/run\/claviger\/keys\//}" &&
    claviger run --machine shop --image ubuntu --kind nitro-tpm --cluster /dev/fd/3 "${@:1:3}" sh -c 'cd "$CLAVIGER_KEYS" && "$@"' - "${@:4}" 3<<<"$cluster"
}
`

// TestFirstRunOnAWS types our commands of the page. Simulated nodes on loopback stand in for all that aws and tofu make.
func TestFirstRunOnAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	u, nodes := newAWSUser(t)
	defer func() { t.Logf("\n%s", &u.transcript) }()
	untilKey, afterKey := awsCommands(t)
	u.write("deploy/aws/terraform.tfvars", []byte(earlierVariable))
	var printed string
	for _, command := range slices.Concat(untilKey, afterKey) {
		command = strings.ReplaceAll(command, awsNodes, nodes)
		switch {
		case strings.HasPrefix(command, "aws "), strings.HasPrefix(command, "tofu "):
		case strings.Contains(shellOf(readPage(t, "docs/how-to/google.md")), command+"\n"): // the builds, which images.TestFirstRun runs
		case strings.HasPrefix(command, "ssh "):
			findHash := regexp.MustCompile(`[0-9a-f]{64}  db\.key`).FindString
			if first, again := findHash(u.types(playedShop+command)), findHash(u.types(playedShop+command)); first == "" || first != again {
				t.Errorf("the key's hash is %q, and then %q", first, again)
			}
		case strings.Contains(command, "claviger report "):
			u.types(command + " || [ $? = 1 ]")
		case strings.Contains(command, "cluster init "):
			// The simulator makes its registers up, so init must refuse the measured ones.
			u.types(command+" 2>&1 || [ $? = 1 ]", "does not run the expected code")
			image := simworld.NodeImage
			image.Kind = enclave.NitroTPM
			u.write("simulated.json", fmt.Appendf(nil, `{"constraint": %q}`, image.Constraint()))
			printed += u.types(replaceOnce(t, command, "dist/registers.json", "simulated.json"))
		default:
			printed += u.types(command + " <<<yes")
		}
	}
	for _, want := range []string{`node policy 1 +NITROTPM:`, `and 3 nodes vote`} {
		if !regexp.MustCompile(want).MatchString(printed) {
			t.Errorf("no command prints %s", want)
		}
	}
	checkAWSReport(u)
	checkSavedVariables(u)
}

// earlierVariable is a setting that the reader has saved before, without a line end.
const earlierVariable = "data_gib=20"

// checkSavedVariables checks that the page has saved each variable that it passes to tofu, because the hooks pass none.
func checkSavedVariables(u *newUser) {
	added, isKept := strings.CutPrefix(string(u.read("deploy/aws/terraform.tfvars")), earlierVariable+"\n")
	if !isKept {
		u.t.Errorf("the page has damaged the reader's own settings: %q", added)
	}
	saved := strings.Fields(added)
	passed := regexp.MustCompile(`-var '?(\w+)=([^'\s]+)`).FindAllStringSubmatch(shellOf(readPage(u.t, awsPage)), -1)
	if len(passed) != len(saved) {
		u.t.Errorf("the page passes %q, and saves %q", passed, saved)
	}
	for _, variable := range passed {
		name, value := variable[1], variable[2]
		if !strings.HasPrefix(value, "[") {
			value = `"` + value + `"`
		}
		if !slices.Contains(saved, name+"="+value) {
			u.t.Errorf("terraform.tfvars lacks %s=%s: %q", name, value, saved)
		}
	}
}

// newAWSUser returns a user whose checkout has the programs and a small kernel image, and the flags for three nodes that wait at their doors.
func newAWSUser(t *testing.T) (u *newUser, nodes string) {
	programs := filepath.Dir(binary(t, "claviger"))
	u = &newUser{t: t, dir: t.TempDir(), port: freePorts(t)}
	u.env = []string{"PATH=" + programs + ":" + os.Getenv("PATH"), "HOME=" + u.dir, "CLAVIGER_SIM=" + filepath.Join(u.dir, "aws/world.json")}
	u.aside("claviger sim init aws >/dev/null")
	u.aside(fmt.Sprintf("mkdir -p deploy/aws dist/image a b c && ln -s %q dist/linux-amd64", programs))
	u.write("guest.yaml", []byte(readPage(t, "deploy/aws/shop.yaml")))
	u.write("dist/image/claviger.efi", firmwaretest.Program([]firmwaretest.Section{
		{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257 ####")},
		{Name: ".cmdline", Data: []byte("quiet")},
		{Name: ".linux", Data: []byte(readPage(t, "attest/measure/testdata/boot/app.efi"))},
		{Name: ".initrd", Data: []byte("init")},
	}...))
	for i, slot := range []string{"a", "b", "c"} {
		peer := u.port + 1 + i
		u.starts(fmt.Sprintf("CLAVIGER_MACHINE=%s CLAVIGER_SIM_KIND=nitro-tpm clavigerd-sim --setup %[1]s/node.yaml --door 127.0.0.1:%d", slot, peer+100), "the setup endpoint is listening")
		nodes += fmt.Sprintf(" --node 127.0.0.1:%d", peer)
	}
	return u, nodes
}

// checkAWSReport: the simulator makes its registers up, so the report must find fault with them, and with nothing else.
func checkAWSReport(u *newUser) {
	t := u.t
	var measured struct{ Constraint string }
	if err := json.Unmarshal(u.read("dist/registers.json"), &measured); err != nil || !strings.HasPrefix(measured.Constraint, "NITROTPM:") {
		t.Errorf("registers.json has the constraint %q: %v", measured.Constraint, err)
	}
	var report struct {
		Cluster struct{ Answering []string }
		Failed  []string
	}
	if err := json.Unmarshal(u.read("dist/report.json"), &report); err != nil || len(report.Cluster.Answering) != 3 || len(report.Failed) == 0 {
		t.Errorf("the report lacks members, or the wrong registers: %+v, %v", report, err)
	}
	for _, failure := range report.Failed {
		if !regexp.MustCompile(`PCR\d+ is [0-9a-f]{96}`).MatchString(failure) {
			t.Errorf("the report says: %s", failure)
		}
	}
}
